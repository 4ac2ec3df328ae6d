{{- if .Values.tls.enabled }}
{{- $name := .Release.Name }}

{{- /* A member checks that a name of the certificate belongs to the address from which another one connects. So all five
       are listed: a wildcard would have to end with the domain of the Kubernetes cluster. */}}
{{- $service := include "kvorum.service" . }}
{{- $hosts := list $service (printf "%s.cluster.local" $service) (trimSuffix ".svc" $service) $name "localhost" }}
{{- range until 5 }}
  {{- $hosts = append $hosts (printf "%s-%d.%s" $name . (include "kvorum.domain" $)) }}
{{- end }}

{{- /* By the names of their secrets. With authentication, the common name is the user. */}}
{{- $certificates := dict (printf "%s-member" $name) (dict "commonName" "member.kvorum.invalid" "hosts" $hosts) }}
{{- range append .Values.tls.users "root" }}
  {{- $_ := set $certificates (printf "%s-user-%s" $name .) (dict "commonName" . "hosts" list) }}
{{- end }}

{{- if eq .Values.tls.source "helm" }}
{{- $stored := (lookup "v1" "Secret" .Release.Namespace (printf "%s-authority" $name)).data }}
{{- $authority := dict }}
{{- if $stored }}
  {{- $authority = buildCustomCert (get $stored "tls.crt") (get $stored "tls.key") }}
{{- else }}
  {{- $authority = genCA (printf "%s-authority" $name) 3650 }}
{{- end }}
apiVersion: v1
kind: Secret
type: kubernetes.io/tls
metadata:
  name: {{ $name }}-authority
data:
  tls.crt: {{ b64enc $authority.Cert }}
  tls.key: {{ b64enc $authority.Key }}
{{- range $secret, $wanted := $certificates }}
{{- $data := (lookup "v1" "Secret" $.Release.Namespace $secret).data }}
{{- if not (and $stored $data) }}
  {{- $issued := genSignedCert $wanted.commonName nil $wanted.hosts 3650 $authority }}
  {{- $data = dict "ca.crt" (b64enc $authority.Cert) "tls.crt" (b64enc $issued.Cert) "tls.key" (b64enc $issued.Key) }}
{{- end }}
---
apiVersion: v1
kind: Secret
type: kubernetes.io/tls
metadata:
  name: {{ $secret }}
data: {{- toYaml $data | nindent 2 }}
{{- end }}

{{- else if eq .Values.tls.source "cert-manager" }}
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  name: {{ $name }}-self-signed
spec:
  selfSigned: {}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ $name }}-authority
spec:
  secretName: {{ $name }}-authority
  commonName: {{ $name }}-authority
  isCA: true
  duration: 87600h
  # With a new key, the members would refuse each other's certificates.
  privateKey: {algorithm: ECDSA, size: 256, rotationPolicy: Never}
  issuerRef: {name: {{ $name }}-self-signed}
---
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  name: {{ $name }}
spec:
  ca: {secretName: {{ $name }}-authority}
{{- range $secret, $wanted := $certificates }}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ $secret }}
spec:
  secretName: {{ $secret }}
  commonName: {{ quote $wanted.commonName }}
  {{- if $wanted.hosts }}
  dnsNames: {{ toJson $wanted.hosts }}
  usages: [digital signature, server auth, client auth]
  {{- else }}
  usages: [digital signature, client auth]
  {{- end }}
  duration: 2160h
  # Members read renewed files without a restart.
  renewBefore: 720h
  privateKey: {algorithm: ECDSA, size: 256}
  issuerRef: {name: {{ $name }}}
{{- end }}
{{- end }}
{{- end }}
