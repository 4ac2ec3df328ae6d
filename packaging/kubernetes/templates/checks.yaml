{{- /* Refuses values that contradict each other or the installed release, before Helm changes anything. It renders no
       object. values.schema.json checks each value by itself, and certificates.yaml protects the authority. Values that
       an earlier chart accepted get a line in _warnings.tpl instead. */}}
{{- $name := include "kvorum.fullname" . }}
{{- $namespace := include "kvorum.namespace" . }}
{{- $selector := include "kvorum.selectorLabels" . | fromYaml }}
{{- $hasClientCertificates := include "kvorum.hasClientCertificates" . }}
{{- $hasVolume := include "kvorum.hasVolume" . }}
{{- $archive := .Values.archive | default dict }}
{{- $restore := .Values.restore | default dict }}
{{- $account := .Values.serviceAccount | default dict }}

{{- /* The values among themselves. */}}
{{- if eq (toJson .Values.enabled) "false" }}
  {{- fail (printf "enabled is false, but no parent chart has this dependency with `condition: %s.enabled`" .Chart.Name) }}
{{- end }}
{{- if not (regexMatch "^[a-z0-9]([-a-z0-9]{0,50}[a-z0-9])?$" $name) }}
  {{- fail (printf "the name %q must begin with a letter or digit, and have at most 52 small letters, digits and dashes: set fullnameOverride" $name) }}
{{- end }}
{{- range $label, $_ := $selector }}
  {{- if or (hasKey ($.Values.podLabels | default dict) $label) (hasKey ($.Values.commonLabels | default dict) $label) }}
    {{- fail (printf "podLabels and commonLabels cannot set %s, which selects the members" $label) }}
  {{- end }}
{{- end }}
{{- if and (kindIs "map" .Values.image) .Values.imagePullPolicy }}
  {{- if .Values.image.pullPolicy }}
    {{- fail "set either image.pullPolicy or imagePullPolicy" }}
  {{- end }}
{{- end }}
{{- if and $account.name .Values.serviceAccountName }}
  {{- fail "set either serviceAccount.name or serviceAccountName" }}
{{- end }}
{{- if and $account.annotations (not $account.create) }}
  {{- fail "serviceAccount.annotations needs serviceAccount.create" }}
{{- end }}
{{- if and (.Values.service).nodePort (eq ((.Values.service).type | default "ClusterIP") "ClusterIP") }}
  {{- fail "service.nodePort needs the service.type NodePort or LoadBalancer" }}
{{- end }}
{{- if and .Values.volume.storageClass (not $hasVolume) }}
  {{- fail "volume.storageClass needs volume.enabled" }}
{{- end }}
{{- if and (or (and .Values.tls.users .Values.tls.enabled) .Values.tls.clients) (not $hasClientCertificates) }}
  {{- fail "tls.users and tls.clients need tls.enabled and tls.requireClientCertificates" }}
{{- end }}
{{- if and (not .Values.tls.enabled) .Values.tls.extraHosts }}
  {{- fail "tls.extraHosts needs tls.enabled" }}
{{- end }}
{{- if and .Values.auth.enabled (not $hasClientCertificates) (not .Values.auth.rootPasswordSecret) }}
  {{- fail "without client certificates, auth.enabled needs auth.rootPasswordSecret: a secret with the key password" }}
{{- end }}
{{- /* No pod could restart, so the running ones would stay open. A parent chart may create the secret in this upgrade. */}}
{{- $installed := include "kvorum.installed" . | fromJson }}
{{- $secret := .Values.auth.rootPasswordSecret }}
{{- $isMissing := and (include "kvorum.mountsPassword" .) (not (include "kvorum.passwordSecret" . | fromJson)) }}
{{- if and $installed $isMissing .Values.auth.enabled .Chart.IsRoot }}
  {{- fail (printf "auth.rootPasswordSecret: create the secret %s first" $secret) }}
{{- end }}
{{- if and $archive.url $archive.claim }}
  {{- fail "set either archive.url or archive.claim" }}
{{- end }}
{{- if and $restore.at $restore.snapshot }}
  {{- fail "set either restore.at or restore.snapshot" }}
{{- end }}
{{- if and (or $restore.archive $restore.timeline $restore.identitySecret) (not $restore.at) }}
  {{- fail "restore.archive, restore.timeline and restore.identitySecret need restore.at" }}
{{- end }}
{{- if and $restore.at (not (or $restore.archive $archive.url $archive.claim)) }}
  {{- fail "restore.at needs archive.url, archive.claim or restore.archive" }}
{{- end }}

{{- /* The user's settings of the server, which all pods get. */}}
{{- range include "kvorum.identityFlags" . | fromYamlArray }}
  {{- $variable := include "kvorum.variableOf" . }}
  {{- if hasKey (include "kvorum.userVariables" $ | fromJson) $variable }}
    {{- fail (printf "remove %s from extraEnv: the chart finds the members and their data by this setting" $variable) }}
  {{- end }}
{{- end }}
{{- if and (include "kvorum.forcesNewCluster" .) (gt (include "kvorum.replicas" . | int) 1) }}
  {{- fail (printf "remove --force-new-cluster from extraFlags, and ETCD_FORCE_NEW_CLUSTER from extraEnv: each pod would become a cluster of its own. If the majority is lost, run `kubectl -n %s exec -it POD -- kvorumutl recover --data-dir /var/lib/kvorum/data` in a pod that has its data" $namespace) }}
{{- end }}

{{- /* Under another name, Helm would delete the members and start an empty cluster with a new authority. */}}
{{- if .Release.IsUpgrade }}
  {{- $recorded := ((lookup "v1" "ConfigMap" .Release.Namespace (print $name "-location")).data).namespace }}
  {{- range uniq (compact (list $namespace .Release.Namespace $recorded)) }}
    {{- range (lookup "apps/v1" "StatefulSet" . "").items }}
      {{- $labels := .metadata.labels | default dict }}
      {{- $isOwn := regexMatch (printf "^%s-[0-9]" $.Chart.Name) (get $labels "helm.sh/chart") }}
      {{- $isOfRelease := eq (get $labels "app.kubernetes.io/instance") $.Release.Name }}
      {{- if and $isOwn $isOfRelease (or (ne .metadata.name $name) (ne .metadata.namespace $namespace)) }}
        {{- fail (printf "the members are installed as %s in the namespace %s, and cannot move to %s in %s: set fullnameOverride=%s, and keep the namespace" .metadata.name .metadata.namespace $name $namespace .metadata.name) }}
      {{- end }}
    {{- end }}
  {{- end }}
{{- end }}

{{- /* A dependency with a new alias looks like a further dependency, but Helm would delete the members of the old one. */}}
{{- $isFounding := not (or $installed (include "kvorum.claims" . | fromJson) (include "kvorum.installedSet" . | fromJson)) }}
{{- if and .Release.IsUpgrade $isFounding (ne (toString .Values.newCluster) $name) }}
  {{- range (lookup "apps/v1" "StatefulSet" $namespace "").items }}
    {{- $isOfRelease := eq (get (.metadata.labels | default dict) "app.kubernetes.io/instance") $.Release.Name }}
    {{- if and $isOfRelease (eq (first .spec.template.spec.containers).name "kvorum") }}
      {{- fail (printf "this upgrade would found the empty cluster %s. If it is meant to be %s, keep the earlier alias. Otherwise set newCluster=%s" $name .metadata.name $name) }}
    {{- end }}
  {{- end }}
{{- end }}

{{- /* The members know each other by their URLs. */}}
{{- if and $installed (ne $installed.scheme (include "kvorum.scheme" .)) }}
  {{- fail "tls.enabled cannot be changed, because the members know each other by their URLs: restore a backup into a new release" }}
{{- end }}
{{- if and $installed (not $installed.domain) }}
  {{- fail "this release is from a chart that is too old: upgrade it with the chart of Kvorum 0.4.0 first" }}
{{- end }}
{{- if and $installed (ne $installed.domain (include "kvorum.domain" .)) }}
  {{- fail (printf "bitnamiAddresses and clusterDomain cannot be changed, because the members know each other by their names in %s" $installed.domain) }}
{{- end }}

{{- /* Kubernetes would refuse these changes of the StatefulSet too, but only after Helm has changed the services. */}}
{{- $set := include "kvorum.installedSet" . | fromJson }}
{{- with $set.spec }}
  {{- if ne (toJson .selector.matchLabels) (toJson $selector) }}
    {{- fail (printf "the StatefulSet %s selects its pods by other labels: keep nameOverride as it was. If it is from another chart, delete it first" $name) }}
  {{- end }}
  {{- if ne (empty .volumeClaimTemplates) (empty $hasVolume) }}
    {{- fail "volume.enabled cannot be changed: restore a backup into a new release" }}
  {{- end }}
  {{- range .volumeClaimTemplates }}
    {{- if ne (toJson .spec.storageClassName) (include "kvorum.storageClass" $) }}
      {{- fail "volume.storageClass cannot be changed: restore a backup into a new release" }}
    {{- end }}
    {{- if ne (include "kvorum.bytes" .spec.resources.requests.storage) (include "kvorum.bytes" $.Values.volume.size) }}
      {{- fail (printf "volume.size is %s in the StatefulSet: grow the claims, run `kubectl -n %s delete statefulset %s --cascade=orphan`, and upgrade again" .spec.resources.requests.storage $namespace $name) }}
    {{- end }}
  {{- end }}
{{- end }}

{{- /* The claims that are there already. */}}
{{- $previous := include "kvorum.previousMembers" . | int }}
{{- $members := int .Values.members }}
{{- $restoreFlags := include "kvorum.restoreFlags" . }}
{{- range $claim, $object := include "kvorum.claims" . | fromJson }}
  {{- $number := splitList "-" $claim | last | int }}
  {{- $isOfSet := eq (dig "metadata" "labels" "app.kubernetes.io/instance" "" $object) $.Release.Name }}
  {{- if and $isOfSet (not (or .spec.volumeName .spec.dataSource .spec.dataSourceRef .spec.selector)) }}
    {{- /* The StatefulSet made this claim for a pod that never got a node, so it has no volume. */}}
  {{- else if $installed }}
    {{- if and (ge $number $previous) (lt $number $members) }}
      {{- fail (printf "the claim %s is that of a removed member, which can never start again: delete it first" $claim) }}
    {{- end }}
  {{- else if not $hasVolume }}
    {{- fail (printf "the claim %s may hold a member: set volume.enabled, or delete the claim" $claim) }}
  {{- else if $restoreFlags }}
    {{- fail (printf "the claim %s may hold a member, and a restore overwrites nothing: delete the claim, or install without restore" $claim) }}
  {{- else if ge $number $members }}
    {{- fail (printf "the claim %s may hold a member: install with the earlier number of members, or delete it" $claim) }}
  {{- else if and (eq (dig "metadata" "labels" "app.kubernetes.io/component" "" $object) "etcd") (not $.Values.bitnamiAddresses) }}
    {{- fail (printf "the claim %s is from Bitnami's chart: set bitnamiAddresses to continue with its data, or delete it" $claim) }}
  {{- end }}
{{- end }}

{{- /* The values of a finished restore may stay, but a new restore would not happen. */}}
{{- $hasRun := or (not $installed.founders) (($set.status).readyReplicas) }}
{{- if and $installed $restoreFlags $hasRun (ne (sha256sum $restoreFlags) (toString $installed.restore)) }}
  {{- fail "restore applies only to a new cluster: uninstall the release, delete its claims, and install it again" }}
{{- end }}

{{- /* A rollout ends the last pod whatever the others do. One that is under way is stuck at that pod, and may
       go on. */}}
{{- $status := $set.status | default dict }}
{{- $ready := int $status.readyReplicas }}
{{- $isAtQuorum := and (lt $ready $previous) (eq $ready (int (add1 (div $previous 2)))) }}
{{- if and $isAtQuorum (eq (toString $status.currentRevision) (toString $status.updateRevision)) (not .Values.allowDowntime) }}
  {{- fail (printf "only %d of %d members are ready, so a restart would cost the quorum: mend the others, or set allowDowntime" $ready $previous) }}
{{- end }}

{{- /* The bytes of a quantity. Kubernetes stores 1024Mi as 1Gi. */}}
{{- define "kvorum.bytes" -}}
{{- include "kvorum.quantity" . | ceil | int64 }}
{{- end }}

{{- /* The number that a quantity such as 200m or 1Gi stands for. */}}
{{- define "kvorum.quantity" -}}
{{- $text := toString . }}
{{- $unit := regexFind "[kKMGTPEm]i?$" $text }}
{{- $factors := dict "" 1.0 "m" 1e-3 "k" 1e3 "M" 1e6 "G" 1e9 "T" 1e12 "P" 1e15 "Ki" 0x1p10 "Mi" 0x1p20 "Gi" 0x1p30 "Ti" 0x1p40 "Pi" 0x1p50 }}
{{- mulf (trimSuffix $unit $text) (get $factors $unit) }}
{{- end }}
