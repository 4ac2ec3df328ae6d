// The names of the fields of Kubernetes' most common objects, as `generated.proto` in k8s.io/api 0.34 numbers them. A line is
// a message; `2spec:PodSpec` is its field 2, called spec, which is a PodSpec. A name with `?` is a boolean, one with `*` a
// list. Without a name, the fields of the inner message belong to the outer one. Fields that are not here are shown by their number.

const table = `
AggregationRule 1clusterRoleSelectors*:LabelSelector
CSIVolumeSource 1driver 2readOnly? 3fsType 4volumeAttributes:map 5nodePublishSecretRef:LocalObjectReference
Capabilities 1add* 2drop*
ClusterRole 1metadata:ObjectMeta 2rules*:PolicyRule 3aggregationRule:AggregationRule
ClusterRoleBinding 1metadata:ObjectMeta 2subjects*:Subject 3roleRef:RoleRef
Condition 1type 2status 3observedGeneration 4lastTransitionTime:Time 5reason 6message
ConfigMap 1metadata:ObjectMeta 4immutable? 2data:map 3binaryData:map
ConfigMapEnvSource 1:LocalObjectReference 2optional?
ConfigMapKeySelector 1:LocalObjectReference 2key 3optional?
ConfigMapProjection 1:LocalObjectReference 2items*:KeyToPath 4optional?
ConfigMapVolumeSource 1:LocalObjectReference 2items*:KeyToPath 3defaultMode 4optional?
Container 1name 2image 3command* 4args* 5workingDir 6ports*:ContainerPort 19envFrom*:EnvFromSource 7env*:EnvVar 8resources:ResourceRequirements 23resizePolicy*:ContainerResizePolicy 24restartPolicy 25restartPolicyRules* 9volumeMounts*:VolumeMount 21volumeDevices*:VolumeDevice 10livenessProbe:Probe 11readinessProbe:Probe 22startupProbe:Probe 12lifecycle:Lifecycle 13terminationMessagePath 20terminationMessagePolicy 14imagePullPolicy 15securityContext:SecurityContext 16stdin? 17stdinOnce? 18tty?
ContainerImage 1names* 2sizeBytes
ContainerPort 1name 2hostPort 3containerPort 4protocol 5hostIP
ContainerResizePolicy 1resourceName 2restartPolicy
ContainerState 1waiting:ContainerStateWaiting 2running:ContainerStateRunning 3terminated:ContainerStateTerminated
ContainerStateRunning 1startedAt:Time
ContainerStateTerminated 1exitCode 2signal 3reason 4message 5startedAt:Time 6finishedAt:Time 7containerID
ContainerStateWaiting 1reason 2message
ContainerStatus 1name 2state:ContainerState 3lastState:ContainerState 4ready? 5restartCount 6image 7imageID 8containerID 9started? 10allocatedResources:quantities 11resources:ResourceRequirements 12volumeMounts*:VolumeMountStatus 13user 14allocatedResourcesStatus* 15stopSignal
CronJob 1metadata:ObjectMeta 2spec:CronJobSpec 3status:CronJobStatus
CronJobSpec 1schedule 8timeZone 2startingDeadlineSeconds 3concurrencyPolicy 4suspend? 5jobTemplate:JobTemplateSpec 6successfulJobsHistoryLimit 7failedJobsHistoryLimit
CronJobStatus 1active*:ObjectReference 4lastScheduleTime:Time 5lastSuccessfulTime:Time
DaemonEndpoint 1Port
DaemonSet 1metadata:ObjectMeta 2spec:DaemonSetSpec 3status:DaemonSetStatus
DaemonSetCondition 1type 2status 3lastTransitionTime:Time 4reason 5message
DaemonSetSpec 1selector:LabelSelector 2template:PodTemplateSpec 3updateStrategy:DaemonSetUpdateStrategy 4minReadySeconds 6revisionHistoryLimit
DaemonSetStatus 1currentNumberScheduled 2numberMisscheduled 3desiredNumberScheduled 4numberReady 5observedGeneration 6updatedNumberScheduled 7numberAvailable 8numberUnavailable 9collisionCount 10conditions*:DaemonSetCondition
DaemonSetUpdateStrategy 1type 2rollingUpdate:RollingUpdateDaemonSet
Deployment 1metadata:ObjectMeta 2spec:DeploymentSpec 3status:DeploymentStatus
DeploymentCondition 1type 2status 6lastUpdateTime:Time 7lastTransitionTime:Time 4reason 5message
DeploymentSpec 1replicas 2selector:LabelSelector 3template:PodTemplateSpec 4strategy:DeploymentStrategy 5minReadySeconds 6revisionHistoryLimit 7paused? 9progressDeadlineSeconds
DeploymentStatus 1observedGeneration 2replicas 3updatedReplicas 7readyReplicas 4availableReplicas 5unavailableReplicas 9terminatingReplicas 6conditions*:DeploymentCondition 8collisionCount
DeploymentStrategy 1type 2rollingUpdate:RollingUpdateDeployment
DownwardAPIProjection 1items*:DownwardAPIVolumeFile
DownwardAPIVolumeFile 1path 2fieldRef:ObjectFieldSelector 3resourceFieldRef:ResourceFieldSelector 4mode
DownwardAPIVolumeSource 1items*:DownwardAPIVolumeFile 2defaultMode
EmptyDirVolumeSource 1medium 2sizeLimit:Scalar
Endpoint 1addresses* 2conditions:EndpointConditions 3hostname 4targetRef:ObjectReference 5deprecatedTopology:map 6nodeName 7zone 8hints:EndpointHints
EndpointAddress 1ip 3hostname 4nodeName 2targetRef:ObjectReference
EndpointConditions 1ready? 2serving? 3terminating?
EndpointHints 1forZones*:ForZone 2forNodes*:ForNode
EndpointPort 1name 2port 3protocol 4appProtocol
EndpointSlice 1metadata:ObjectMeta 4addressType 2endpoints*:Endpoint 3ports*:EndpointPort
EndpointSubset 1addresses*:EndpointAddress 2notReadyAddresses*:EndpointAddress 3ports*:EndpointPort
Endpoints 1metadata:ObjectMeta 2subsets*:EndpointSubset
EnvFromSource 1prefix 2configMapRef:ConfigMapEnvSource 3secretRef:SecretEnvSource
EnvVar 1name 2value 3valueFrom:EnvVarSource
EnvVarSource 1fieldRef:ObjectFieldSelector 2resourceFieldRef:ResourceFieldSelector 3configMapKeyRef:ConfigMapKeySelector 4secretKeyRef:SecretKeySelector 5fileKeyRef
Event 1metadata:ObjectMeta 2involvedObject:ObjectReference 3reason 4message 5source:EventSource 6firstTimestamp:Time 7lastTimestamp:Time 8count 9type 10eventTime:Time 11series 12action 13related:ObjectReference 14reportingComponent 15reportingInstance
EventSource 1component 2host
ExecAction 1command*
ForNode 1name
ForZone 1name
GRPCAction 1port 2service
HTTPGetAction 1path 2port:Scalar 3host 4scheme 5httpHeaders*:HTTPHeader
HTTPHeader 1name 2value
HTTPIngressPath 1path 3pathType 2backend:IngressBackend
HTTPIngressRuleValue 1paths*:HTTPIngressPath
HostAlias 1ip 2hostnames*
HostIP 1ip
HostPathVolumeSource 1path 2type
Ingress 1metadata:ObjectMeta 2spec:IngressSpec 3status:IngressStatus
IngressBackend 4service:IngressServiceBackend 3resource:TypedLocalObjectReference
IngressLoadBalancerIngress 1ip 2hostname 4ports*
IngressLoadBalancerStatus 1ingress*:IngressLoadBalancerIngress
IngressRule 1host 2:IngressRuleValue
IngressRuleValue 1http:HTTPIngressRuleValue
IngressServiceBackend 1name 2port:ServiceBackendPort
IngressSpec 4ingressClassName 1defaultBackend:IngressBackend 2tls*:IngressTLS 3rules*:IngressRule
IngressStatus 1loadBalancer:IngressLoadBalancerStatus
IngressTLS 1hosts* 2secretName
Job 1metadata:ObjectMeta 2spec:JobSpec 3status:JobStatus
JobCondition 1type 2status 3lastProbeTime:Time 4lastTransitionTime:Time 5reason 6message
JobSpec 1parallelism 2completions 3activeDeadlineSeconds 11podFailurePolicy 16successPolicy 7backoffLimit 12backoffLimitPerIndex 13maxFailedIndexes 4selector:LabelSelector 5manualSelector? 6template:PodTemplateSpec 8ttlSecondsAfterFinished 9completionMode 10suspend? 14podReplacementPolicy 15managedBy
JobStatus 1conditions*:JobCondition 2startTime:Time 3completionTime:Time 4active 5succeeded 6failed 11terminating 7completedIndexes 10failedIndexes 8uncountedTerminatedPods:UncountedTerminatedPods 9ready
JobTemplateSpec 1metadata:ObjectMeta 2spec:JobSpec
KeyToPath 1key 2path 3mode
LabelSelector 1matchLabels:map 2matchExpressions*:LabelSelectorRequirement
LabelSelectorRequirement 1key 2operator 3values*
Lease 1metadata:ObjectMeta 2spec:LeaseSpec
LeaseSpec 1holderIdentity 2leaseDurationSeconds 3acquireTime:Time 4renewTime:Time 5leaseTransitions 6strategy 7preferredHolder
Lifecycle 1postStart:LifecycleHandler 2preStop:LifecycleHandler 3stopSignal
LifecycleHandler 1exec:ExecAction 2httpGet:HTTPGetAction 3tcpSocket:TCPSocketAction 4sleep:SleepAction
LoadBalancerIngress 1ip 2hostname 3ipMode 4ports*
LoadBalancerStatus 1ingress*:LoadBalancerIngress
LocalObjectReference 1name
ManagedFieldsEntry 1manager 2operation 3apiVersion 4time:Time 6fieldsType 7fieldsV1:Size 8subresource
ModifyVolumeStatus 1targetVolumeAttributesClassName 2status
NFSVolumeSource 1server 2path 3readOnly?
Namespace 1metadata:ObjectMeta 2spec:NamespaceSpec 3status:NamespaceStatus
NamespaceCondition 1type 2status 4lastTransitionTime:Time 5reason 6message
NamespaceSpec 1finalizers*
NamespaceStatus 1phase 2conditions*:NamespaceCondition
Node 1metadata:ObjectMeta 2spec:NodeSpec 3status:NodeStatus
NodeAddress 1type 2address
NodeCondition 1type 2status 3lastHeartbeatTime:Time 4lastTransitionTime:Time 5reason 6message
NodeDaemonEndpoints 1kubeletEndpoint:DaemonEndpoint
NodeSpec 1podCIDR 7podCIDRs* 3providerID 4unschedulable? 5taints*:Taint 6configSource 2externalID
NodeStatus 1capacity:quantities 2allocatable:quantities 3phase 4conditions*:NodeCondition 5addresses*:NodeAddress 6daemonEndpoints:NodeDaemonEndpoints 7nodeInfo:NodeSystemInfo 8images*:ContainerImage 9volumesInUse* 10volumesAttached* 11config 12runtimeHandlers* 13features
NodeSwapStatus 1capacity
NodeSystemInfo 1machineID 2systemUUID 3bootID 4kernelVersion 5osImage 6containerRuntimeVersion 7kubeletVersion 8kubeProxyVersion 9operatingSystem 10architecture 11swap:NodeSwapStatus
ObjectFieldSelector 1apiVersion 2fieldPath
ObjectMeta 1name 2generateName 3namespace 4selfLink 5uid 6resourceVersion 7generation 8creationTimestamp:Time 9deletionTimestamp:Time 10deletionGracePeriodSeconds 11labels:map 12annotations:map 13ownerReferences*:OwnerReference 14finalizers* 17managedFields*:ManagedFieldsEntry
ObjectReference 1kind 2namespace 3name 4uid 5apiVersion 6resourceVersion 7fieldPath
OwnerReference 5apiVersion 1kind 3name 4uid 6controller? 7blockOwnerDeletion?
PersistentVolumeClaim 1metadata:ObjectMeta 2spec 3status:PersistentVolumeClaimStatus
PersistentVolumeClaimCondition 1type 2status 3lastProbeTime:Time 4lastTransitionTime:Time 5reason 6message
PersistentVolumeClaimStatus 1phase 2accessModes* 3capacity:quantities 4conditions*:PersistentVolumeClaimCondition 5allocatedResources:quantities 7allocatedResourceStatuses:map 8currentVolumeAttributesClassName 9modifyVolumeStatus:ModifyVolumeStatus
PersistentVolumeClaimVolumeSource 1claimName 2readOnly?
Pod 1metadata:ObjectMeta 2spec:PodSpec 3status:PodStatus
PodCondition 1type 7observedGeneration 2status 3lastProbeTime:Time 4lastTransitionTime:Time 5reason 6message
PodDNSConfig 1nameservers* 2searches* 3options*:PodDNSConfigOption
PodDNSConfigOption 1name 2value
PodIP 1ip
PodOS 1name
PodReadinessGate 1conditionType
PodSecurityContext 1seLinuxOptions 8windowsOptions 2runAsUser 6runAsGroup 3runAsNonRoot? 4supplementalGroups* 12supplementalGroupsPolicy 5fsGroup 7sysctls*:Sysctl 9fsGroupChangePolicy 10seccompProfile 11appArmorProfile 13seLinuxChangePolicy
PodSpec 1volumes*:Volume 20initContainers*:Container 2containers*:Container 34ephemeralContainers* 3restartPolicy 4terminationGracePeriodSeconds 5activeDeadlineSeconds 6dnsPolicy 7nodeSelector:map 8serviceAccountName 9serviceAccount 21automountServiceAccountToken? 10nodeName 11hostNetwork? 12hostPID? 13hostIPC? 27shareProcessNamespace? 14securityContext:PodSecurityContext 15imagePullSecrets*:LocalObjectReference 16hostname 17subdomain 18affinity 19schedulerName 22tolerations*:Toleration 23hostAliases*:HostAlias 24priorityClassName 25priority 26dnsConfig:PodDNSConfig 28readinessGates*:PodReadinessGate 29runtimeClassName 30enableServiceLinks? 31preemptionPolicy 32overhead:quantities 33topologySpreadConstraints*:TopologySpreadConstraint 35setHostnameAsFQDN? 36os:PodOS 37hostUsers? 38schedulingGates* 39resourceClaims* 40resources:ResourceRequirements 41hostnameOverride
PodStatus 17observedGeneration 1phase 2conditions*:PodCondition 3message 4reason 11nominatedNodeName 5hostIP 16hostIPs*:HostIP 6podIP 12podIPs*:PodIP 7startTime:Time 10initContainerStatuses*:ContainerStatus 8containerStatuses*:ContainerStatus 9qosClass 13ephemeralContainerStatuses*:ContainerStatus 14resize 15resourceClaimStatuses* 18extendedResourceClaimStatus
PodTemplateSpec 1metadata:ObjectMeta 2spec:PodSpec
PolicyRule 1verbs* 2apiGroups* 3resources* 4resourceNames* 5nonResourceURLs*
Probe 1:ProbeHandler 2initialDelaySeconds 3timeoutSeconds 4periodSeconds 5successThreshold 6failureThreshold 7terminationGracePeriodSeconds
ProbeHandler 1exec:ExecAction 2httpGet:HTTPGetAction 3tcpSocket:TCPSocketAction 4grpc:GRPCAction
ProjectedVolumeSource 1sources*:VolumeProjection 2defaultMode
ReplicaSet 1metadata:ObjectMeta 2spec:ReplicaSetSpec 3status:ReplicaSetStatus
ReplicaSetCondition 1type 2status 3lastTransitionTime:Time 4reason 5message
ReplicaSetSpec 1replicas 4minReadySeconds 2selector:LabelSelector 3template:PodTemplateSpec
ReplicaSetStatus 1replicas 2fullyLabeledReplicas 4readyReplicas 5availableReplicas 7terminatingReplicas 3observedGeneration 6conditions*:ReplicaSetCondition
ResourceFieldSelector 1containerName 2resource 3divisor:Scalar
ResourceRequirements 1limits:quantities 2requests:quantities 3claims*
Role 1metadata:ObjectMeta 2rules*:PolicyRule
RoleBinding 1metadata:ObjectMeta 2subjects*:Subject 3roleRef:RoleRef
RoleRef 1apiGroup 2kind 3name
RollingUpdateDaemonSet 1maxUnavailable:Scalar 2maxSurge:Scalar
RollingUpdateDeployment 1maxUnavailable:Scalar 2maxSurge:Scalar
RollingUpdateStatefulSetStrategy 1partition 2maxUnavailable:Scalar
Secret 1metadata:ObjectMeta 5immutable? 2data:map 4stringData:map 3type
SecretEnvSource 1:LocalObjectReference 2optional?
SecretKeySelector 1:LocalObjectReference 2key 3optional?
SecretProjection 1:LocalObjectReference 2items*:KeyToPath 4optional?
SecretVolumeSource 1secretName 2items*:KeyToPath 3defaultMode 4optional?
SecurityContext 1capabilities:Capabilities 2privileged? 3seLinuxOptions 10windowsOptions 4runAsUser 8runAsGroup 5runAsNonRoot? 6readOnlyRootFilesystem? 7allowPrivilegeEscalation? 9procMount 11seccompProfile 12appArmorProfile
Service 1metadata:ObjectMeta 2spec:ServiceSpec 3status:ServiceStatus
ServiceAccount 1metadata:ObjectMeta 2secrets*:ObjectReference 3imagePullSecrets*:LocalObjectReference 4automountServiceAccountToken?
ServiceAccountTokenProjection 1audience 2expirationSeconds 3path
ServiceBackendPort 1name 2number
ServicePort 1name 2protocol 6appProtocol 3port 4targetPort:Scalar 5nodePort
ServiceSpec 1ports*:ServicePort 2selector:map 3clusterIP 18clusterIPs* 4type 5externalIPs* 7sessionAffinity 8loadBalancerIP 9loadBalancerSourceRanges* 10externalName 11externalTrafficPolicy 12healthCheckNodePort 13publishNotReadyAddresses? 14sessionAffinityConfig 19ipFamilies* 17ipFamilyPolicy 20allocateLoadBalancerNodePorts? 21loadBalancerClass 22internalTrafficPolicy 23trafficDistribution
ServiceStatus 1loadBalancer:LoadBalancerStatus 2conditions*:Condition
SleepAction 1seconds
StatefulSet 1metadata:ObjectMeta 2spec:StatefulSetSpec 3status:StatefulSetStatus
StatefulSetCondition 1type 2status 3lastTransitionTime:Time 4reason 5message
StatefulSetOrdinals 1start
StatefulSetPersistentVolumeClaimRetentionPolicy 1whenDeleted 2whenScaled
StatefulSetSpec 1replicas 2selector:LabelSelector 3template:PodTemplateSpec 4volumeClaimTemplates*:PersistentVolumeClaim 5serviceName 6podManagementPolicy 7updateStrategy:StatefulSetUpdateStrategy 8revisionHistoryLimit 9minReadySeconds 10persistentVolumeClaimRetentionPolicy:StatefulSetPersistentVolumeClaimRetentionPolicy 11ordinals:StatefulSetOrdinals
StatefulSetStatus 1observedGeneration 2replicas 3readyReplicas 4currentReplicas 5updatedReplicas 6currentRevision 7updateRevision 9collisionCount 10conditions*:StatefulSetCondition 11availableReplicas
StatefulSetUpdateStrategy 1type 2rollingUpdate:RollingUpdateStatefulSetStrategy
Subject 1kind 2apiGroup 3name 4namespace
Sysctl 1name 2value
TCPSocketAction 1port:Scalar 2host
Taint 1key 2value 3effect 4timeAdded:Time
Toleration 1key 2operator 3value 4effect 5tolerationSeconds
TopologySpreadConstraint 1maxSkew 2topologyKey 3whenUnsatisfiable 4labelSelector:LabelSelector 5minDomains 6nodeAffinityPolicy 7nodeTaintsPolicy 8matchLabelKeys*
TypedLocalObjectReference 1apiGroup 2kind 3name
UncountedTerminatedPods 1succeeded* 2failed*
Volume 1name 2:VolumeSource
VolumeDevice 1name 2devicePath
VolumeMount 1name 2readOnly? 7recursiveReadOnly 3mountPath 4subPath 5mountPropagation 6subPathExpr
VolumeMountStatus 1name 2mountPath 3readOnly? 4recursiveReadOnly
VolumeProjection 1secret:SecretProjection 2downwardAPI:DownwardAPIProjection 3configMap:ConfigMapProjection 4serviceAccountToken:ServiceAccountTokenProjection 5clusterTrustBundle 6podCertificate
VolumeSource 1hostPath:HostPathVolumeSource 2emptyDir:EmptyDirVolumeSource 3gcePersistentDisk 4awsElasticBlockStore 5gitRepo 6secret:SecretVolumeSource 7nfs:NFSVolumeSource 8iscsi 9glusterfs 10persistentVolumeClaim:PersistentVolumeClaimVolumeSource 11rbd 12flexVolume 13cinder 14cephfs 15flocker 16downwardAPI:DownwardAPIVolumeSource 17fc 18azureFile 19configMap:ConfigMapVolumeSource 20vsphereVolume 21quobyte 22azureDisk 23photonPersistentDisk 26projected:ProjectedVolumeSource 24portworxVolume 25scaleIO 27storageos 28csi:CSIVolumeSource 29ephemeral 30image
Unknown 1metadata:ObjectMeta 2spec 3status
`;

const field = (text) => {
  const [, number, name, mark, type] = /^(\d+)(\w*)([?*])?(?::(\w+))?$/.exec(text);
  return [Number(number), { name, type: mark === "?" ? "boolean" : type, isList: mark === "*" }];
};

/** Maps the name of a message to its fields, and their numbers to name and type. */
export const messages = new Map(
  table
    .trim()
    .split("\n")
    .map((line) => {
      const [message, ...fields] = line.split(" ");
      return [message, new Map(fields.map(field))];
    }),
);
