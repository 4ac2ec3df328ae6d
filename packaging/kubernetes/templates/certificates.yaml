{{- if .Values.tls.enabled }}
{{- $name := include "kvorum.fullname" . }}
{{- $namespace := include "kvorum.namespace" . }}
{{- $source := .Values.tls.source | default "existing" }}
{{- $certificates := include "kvorum.certificates" . | fromJson }}
{{- $keep := dict "helm.sh/resource-policy" "keep" }}

{{- /* The secrets that exist, and those among them that this release has made. */}}
{{- $stored := dict }}
{{- $own := dict }}
{{- range append (keys $certificates) "-authority" }}
  {{- $secret := lookup "v1" "Secret" $namespace (print $name .) }}
  {{- $_ := set $stored . $secret }}
  {{- if eq (dig "metadata" "annotations" "meta.helm.sh/release-name" "" $secret) $.Release.Name }}
    {{- $_ := set $own . $secret }}
  {{- end }}
{{- end }}
{{- $storedAuthority := get $stored "-authority" }}

{{- /* An installed release gets no second authority: members and clients would refuse each other's certificates. */}}
{{- $isInUse := or (get $stored "-member") (and (eq $source "helm") (include "kvorum.installed" . | fromJson)) }}
{{- if and $isInUse (not $storedAuthority) (ne $source "existing") }}
  {{- fail (printf "tls.source=%s would replace the certificate authority, because the secret %s-authority is missing: create it with the authority's tls.crt and tls.key, or set tls.source=existing. For a new authority, uninstall the release and delete its secrets" $source $name) }}
{{- end }}
{{- if and (eq $source "helm") .Values.previousMembers (not (include "kvorum.isClusterAsked" .)) }}
  {{- fail (printf "tls.source=helm would make a second certificate authority, because previousMembers says that the cluster exists, and the secret %s-authority cannot be read: set tls.source=existing, and do not prune the secrets. To issue further certificates, render with --dry-run=server instead" $name) }}
{{- end }}
{{- $member := get $stored "-member" }}
{{- $isFromCertManager := dig "metadata" "annotations" "cert-manager.io/certificate-name" "" $member }}
{{- if and $storedAuthority $member (not $isFromCertManager) (ne $source "existing") }}
  {{- if not (contains (get $storedAuthority.data "tls.crt" | b64dec | trim) (get $member.data "ca.crt" | b64dec)) }}
    {{- fail (printf "tls.source=%s would replace the certificate authority, because the secret %s-member does not trust the one in %s-authority: set tls.source=existing" $source $name $name) }}
  {{- end }}
{{- end }}

{{- if eq $source "helm" }}
  {{- $authority := dict }}
  {{- if $storedAuthority }}
    {{- $authority = buildCustomCert (get $storedAuthority.data "tls.crt") (get $storedAuthority.data "tls.key") }}
  {{- else }}
    {{- $authority = genCA (print $name "-authority") 3650 }}
  {{- end }}
  {{- if or (not $storedAuthority) (hasKey $own "-authority") }}
    {{- $data := $storedAuthority.data | default (dict "tls.crt" (b64enc $authority.Cert) "tls.key" (b64enc $authority.Key)) }}
    {{- include "kvorum.secret" (dict "chart" . "suffix" "-authority" "data" $data "annotations" $keep "stored" $storedAuthority) }}
  {{- end }}

  {{- range $suffix, $wanted := $certificates }}
    {{- $secret := get $stored $suffix }}
    {{- $data := $secret.data }}
    {{- /* If the members need other names, their certificate is issued again, for the same key. */}}
    {{- $names := dict "kvorum/names-sha256" (toJson $wanted | sha256sum) }}
    {{- $hasNames := eq (dig "metadata" "annotations" "kvorum/names-sha256" "" $secret) (get $names "kvorum/names-sha256") }}
    {{- if or (not (and $storedAuthority $data)) (and (eq $suffix "-member") (not $hasNames)) }}
      {{- $key := (and $storedAuthority $data (get $data "tls.key" | b64dec)) | default (include "kvorum.newKey" $) }}
      {{- $issued := genSignedCertWithKey $wanted.commonName $wanted.ipAddresses $wanted.dnsNames 3650 $authority $key }}
      {{- $trusted := (and $storedAuthority $data (get $data "ca.crt")) | default (b64enc $authority.Cert) }}
      {{- $data = dict "ca.crt" $trusted "tls.crt" (b64enc $issued.Cert) "tls.key" (b64enc $key) }}
    {{- end }}
    {{- include "kvorum.secret" (dict "chart" $ "suffix" $suffix "data" $data "annotations" $names "stored" $secret) }}
  {{- end }}

{{- else }}
  {{- /* Helm deletes what an upgrade does not render, unless the stored object says to keep it. So after a change of
         tls.source, the secrets that this chart has issued are rendered once more, with that annotation. Without
         an authority of this release, the secrets are a parent chart's. */}}
  {{- range $suffix, $secret := $own }}
    {{- if and (hasKey $own "-authority") (ne (dig "metadata" "annotations" "helm.sh/resource-policy" "" $secret) "keep") }}
      {{- include "kvorum.secret" (dict "chart" $ "suffix" $suffix "data" $secret.data "annotations" $keep "stored" $secret) }}
    {{- end }}
  {{- end }}
{{- end }}

{{- if eq $source "cert-manager" }}
{{- /* cert-manager signs with an authority that is there already, unless it has made that authority itself. */}}
{{- if or (not $storedAuthority) (dig "metadata" "annotations" "cert-manager.io/certificate-name" "" $storedAuthority) }}
---
apiVersion: cert-manager.io/v1
kind: Issuer
metadata: {{- include "kvorum.metadata" (dict "chart" . "suffix" "-self-signed") | nindent 2 }}
spec:
  selfSigned: {}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata: {{- include "kvorum.metadata" (dict "chart" . "suffix" "-authority" "annotations" $keep) | nindent 2 }}
spec:
  secretName: {{ $name }}-authority
  commonName: {{ $name }}-authority
  isCA: true
  duration: 87600h
  # With a new key, the members would refuse each other's certificates.
  privateKey: {algorithm: ECDSA, size: 256, rotationPolicy: Never}
  issuerRef: {name: {{ $name }}-self-signed}
{{- end }}
---
apiVersion: cert-manager.io/v1
kind: Issuer
metadata: {{- include "kvorum.metadata" (dict "chart" .) | nindent 2 }}
spec:
  ca: {secretName: {{ $name }}-authority}
{{- range $suffix, $wanted := $certificates }}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata: {{- include "kvorum.metadata" (dict "chart" $ "suffix" $suffix) | nindent 2 }}
spec:
  secretName: {{ $name }}{{ $suffix }}
  {{- range $field, $value := $wanted }}
  {{- if $value }}
  {{ $field }}: {{ toJson $value }}
  {{- end }}
  {{- end }}
  usages: [digital signature, {{ if eq $suffix "-member" }}server auth, {{ end }}client auth]
  duration: 2160h
  # Members read renewed files without a restart.
  renewBefore: 720h
  # Java reads no other encoding.
  privateKey: {algorithm: ECDSA, size: 256, encoding: PKCS8}
  issuerRef: {name: {{ quote $name }}}
{{- end }}
{{- end }}
{{- end }}
