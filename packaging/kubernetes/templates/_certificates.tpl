{{/* The certificates that a release needs, as JSON, by what the names of their secrets add to that of the release. Each
     has a `commonName`, which is the user if authentication is enabled, `dnsNames` and `ipAddresses`. */}}
{{- define "kvorum.certificates" -}}
{{- $name := include "kvorum.fullname" . }}
{{- $service := include "kvorum.service" . }}
{{- $headless := include "kvorum.headless" . }}

{{- /* A member checks that a name of the certificate belongs to the address from which another one connects. So all
       five pods are listed: a wildcard has no address. */}}
{{- $hosts := list }}
{{- range until 5 }}
  {{- $hosts = append $hosts (printf "%s-%d.%s" $name . $headless) }}
{{- end }}
{{- $hosts = concat $hosts (list $service $headless) }}

{{- /* Clients may write each name in full, or leave out what their DNS search path adds. The short names of the pods
       are wildcards, which that check does not look up. */}}
{{- range $hosts }}
  {{- $hosts = append $hosts (print . "." (include "kvorum.clusterDomain" $)) }}
{{- end }}
{{- range list $service $headless (print "*." $headless) }}
  {{- $hosts = concat $hosts (list (trimSuffix ".svc" .) (trimSuffix (printf ".%s.svc" (include "kvorum.namespace" $)) .)) }}
{{- end }}

{{- /* A forwarded port is on the client's own machine. */}}
{{- $addresses := list "127.0.0.1" "::1" }}
{{- range prepend (.Values.tls.extraHosts | default list) "localhost" }}
  {{- if regexMatch "^[0-9.]+$|:" . }}
    {{- $addresses = append $addresses . }}
  {{- else }}
    {{- $hosts = append $hosts . }}
  {{- end }}
{{- end }}

{{- $member := dict "commonName" "member.kvorum.invalid" "dnsNames" (uniq $hosts) "ipAddresses" (uniq $addresses) }}
{{- $certificates := dict "-member" $member }}
{{- range append (.Values.tls.users | default list) "root" }}
  {{- $_ := set $certificates (print "-user-" .) (dict "commonName" . "dnsNames" list "ipAddresses" list) }}
{{- end }}
{{- /* Java and cert-manager refuse a certificate without any name. */}}
{{- range .Values.tls.clients }}
  {{- $client := dict "commonName" "" "dnsNames" (list (print . ".client.kvorum.invalid")) "ipAddresses" list }}
  {{- $_ := set $certificates (print "-client-" .) $client }}
{{- end }}
{{- toJson $certificates }}
{{- end }}

{{/* A new ECDSA key on P-256 in PKCS #8, the only format that Java reads. Helm writes such a key in SEC 1, always with
     121 bytes, so a constant header (RFC 5208) in front of those bytes converts it. */}}
{{- define "kvorum.newKey" -}}
{{- $sec1 := regexReplaceAll "-----[A-Z ]+-----|\\s" (genPrivateKey "ecdsa") "" | b64dec }}
{{- if ne (len $sec1) 121 }}
  {{- fail "this version of Helm makes keys of an unknown format: use another tls.source" }}
{{- end }}
{{- $pkcs8 := print (b64dec "MIGTAgEAMBMGByqGSM49AgEGCCqGSM49AwEHBHk=") $sec1 | b64enc }}
{{- printf "-----BEGIN PRIVATE KEY-----\n%s\n-----END PRIVATE KEY-----\n" (regexFindAll ".{1,64}" $pkcs8 -1 | join "\n") }}
{{- end }}

{{/* A secret with a certificate. It takes `chart`, `suffix`, `data`, `annotations`, and the secret as it is `stored`.

     `helm template` cannot read the stored secrets, so each of its runs makes a new authority. Kubernetes must refuse
     to put that over an earlier one. It does so because these secrets are immutable, and have another type than those
     that `helm install` creates. */}}
{{- define "kvorum.secret" -}}
{{- $isClusterAsked := include "kvorum.isClusterAsked" .chart }}
{{- $annotations := merge (dict "argocd.argoproj.io/sync-options" "Prune=false,Delete=false") .annotations }}
---
apiVersion: v1
kind: Secret
type: {{ .stored.type | default (ternary "Opaque" "kubernetes.io/tls" (empty $isClusterAsked)) }}
{{- if or .stored.immutable (not $isClusterAsked) }}
immutable: true
{{- end }}
metadata: {{- include "kvorum.metadata" (dict "chart" .chart "suffix" .suffix "annotations" $annotations) | nindent 2 }}
data: {{- toYaml .data | nindent 2 }}
{{- end }}
