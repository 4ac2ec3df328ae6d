# Certificates from cert-manager: an authority for this cluster alone, one certificate for all members, and one for clients.
# Without cert-manager, create secrets of the type kubernetes.io/tls with the same names, and the authority as ca.crt in each.
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  name: self-signed
  namespace: kvorum
spec:
  selfSigned: {}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: kvorum-authority
  namespace: kvorum
spec:
  secretName: kvorum-authority
  commonName: kvorum-authority
  isCA: true
  duration: 87600h
  privateKey:
    algorithm: ECDSA
    size: 256
  issuerRef:
    name: self-signed
---
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  name: kvorum
  namespace: kvorum
spec:
  ca:
    secretName: kvorum-authority
---
# Members check that a name of the certificate belongs to the address from which another member connects. So the names are
# listed, up to five members: a wildcard would have to end with the domain of your Kubernetes cluster.
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: kvorum-member
  namespace: kvorum
spec:
  secretName: kvorum-member
  # --peer-cert-allowed-cn asks for this name, so that no client can pose as a member.
  commonName: kvorum-member
  dnsNames:
    - kvorum-0.members.kvorum.svc
    - kvorum-1.members.kvorum.svc
    - kvorum-2.members.kvorum.svc
    - kvorum-3.members.kvorum.svc
    - kvorum-4.members.kvorum.svc
    - kvorum.kvorum.svc
    - localhost
  usages: [server auth, client auth]
  duration: 2160h
  # Members read renewed files without a restart.
  renewBefore: 720h
  privateKey:
    algorithm: ECDSA
    size: 256
  issuerRef:
    name: kvorum
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: kvorum-client
  namespace: kvorum
spec:
  secretName: kvorum-client
  commonName: client
  usages: [client auth]
  duration: 2160h
  renewBefore: 720h
  privateKey:
    algorithm: ECDSA
    size: 256
  issuerRef:
    name: kvorum
