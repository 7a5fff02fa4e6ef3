# See docs/operating/kubernetes.md in the RaptorMQ repository.

image:
  # A release's chart names its image here. In a clone, build one (docs/operating/install.md) and push it to your registry.
  repository: raptormq
  # Defaults to the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  # As [{name: NAME}].
  pullSecrets: []

# The prefix of all resource names. Defaults to RELEASE-raptormq, or to RELEASE if that contains "raptormq". It cannot be changed later.
fullnameOverride: ""
# The DNS domain of the Kubernetes cluster.
clusterDomain: cluster.local
# The brokers' brokerClusterName. It cannot be changed later.
clusterName: DefaultCluster
# Permits an upgrade that stops a ready pod while another of its component or group is not ready. Set it for one upgrade only.
allowUnreadyPods: false

auth:
  # Whether clients need a user and permissions (access control 2.0). Servers always authenticate each other, and the
  # console always requires a login.
  enabled: true
  # A Secret with the keys admin-password, server-password, replication-secret and console-password. If empty, the chart
  # generates one and keeps it. Set this with Argo CD or `helm template`, which would generate new passwords each time.
  existingSecret: ""
  # The Super user for mqadmin and the console.
  adminUser: admin
  # The Super user with which servers sign their requests.
  serverUser: servers
  # For a rotation: a second Secret, whose passwords and replication secret the servers accept but do not use.
  alsoAccept:
    secret: ""
    # The users that its passwords belong to. They default to the two above, for a password that is the same in both Secrets.
    adminUser: ""
    serverUser: ""

# The defaults for all pods. Each component below, and each broker group, can override them under its own `pod`.
pod:
  labels: {}
  annotations: {}
  # Keeps the replicas of a component or broker group apart: "preferred", "required" or "none".
  antiAffinity: preferred
  antiAffinityTopologyKey: kubernetes.io/hostname
  # A podAntiAffinity here replaces the one above.
  affinity: {}
  nodeSelector: {}
  tolerations: []
  # A constraint without a labelSelector selects the pods of its component or broker group.
  topologySpreadConstraints: []
  priorityClassName: ""
  serviceAccountName: ""
  # These two pass the "restricted" Pod Security Standard. On OpenShift, set runAsUser, runAsGroup and fsGroup to null.
  securityContext:
    runAsNonRoot: true
    runAsUser: 3000
    runAsGroup: 3000
    fsGroup: 3000
    fsGroupChangePolicy: OnRootMismatch
    seccompProfile: {type: RuntimeDefault}
  containerSecurityContext:
    allowPrivilegeEscalation: false
    readOnlyRootFilesystem: true
    capabilities: {drop: [ALL]}
  extraEnv: []
  extraVolumes: []
  extraVolumeMounts: []

# In each component:
#   config        settings as in docs/reference/config.md. A change restarts the pods one at a time.
#   configSecret  the name of a Secret with further settings, one for each key, for values that are secret.
#   probes        the timing of the startup, readiness and liveness probes.

nameServer:
  replicas: 2
  config: {}
  configSecret: ""
  # For the KV configuration, which has the routes of ordered topics.
  persistence: {enabled: true, size: 1Gi, storageClass: ""}
  resources:
    requests: {cpu: 50m, memory: 64Mi}
  disruptionBudget: {enabled: true, maxUnavailable: 1}
  probes:
    startup: {periodSeconds: 2, timeoutSeconds: 5, failureThreshold: 60}
    # A new name server has no routes until the brokers have found its address (30 s of DNS caching) and registered.
    readiness: {initialDelaySeconds: 45, periodSeconds: 5, timeoutSeconds: 5, failureThreshold: 3}
    liveness: {periodSeconds: 10, timeoutSeconds: 5, failureThreshold: 6}
  pod: {}

controller:
  # 1, 3 or 5. Three survive the loss of one. A later change also needs `raptormq controllers add` or `remove`.
  replicas: 3
  # Confirms that the surplus controllers have been removed from their group.
  allowScaleDown: false
  config: {}
  configSecret: ""
  persistence: {enabled: true, size: 1Gi, storageClass: ""}
  resources:
    requests: {cpu: 50m, memory: 64Mi}
  disruptionBudget: {enabled: true, maxUnavailable: 1}
  probes:
    startup: {periodSeconds: 2, timeoutSeconds: 5, failureThreshold: 60}
    # Brokers reach a new controller only after 30 s of DNS caching. The delay keeps rollouts and drains from stopping the next.
    readiness: {initialDelaySeconds: 45, periodSeconds: 5, timeoutSeconds: 5, failureThreshold: 3}
    liveness: {periodSeconds: 10, timeoutSeconds: 5, failureThreshold: 6}
  pod: {}

broker:
  # The installed groups that an upgrade may remove. Retire them first.
  retiredGroups: []
  # The names of pods that start without their broker, for commands that need a stopped store. Delete a pod to apply a change.
  maintenancePods: []
  # Each group is one brokerName, with a master and its slaves. An entry can override each of the keys below.
  groups:
    - name: broker-a
  # Brokers in each group. Three keep two copies of each message while one is down. Two are enough for failover.
  replicas: 3
  config: {}
  configSecret: ""
  persistence: {enabled: true, size: 50Gi, storageClass: ""}
  # The page cache counts toward a memory limit, so a low limit slows down consumers that lag.
  resources:
    requests: {cpu: 250m, memory: 1Gi}
  disruptionBudget: {enabled: true, maxUnavailable: 1}
  probes:
    # The startup and liveness probes also pass while a broker recovers its store or waits for a master.
    startup: {periodSeconds: 2, timeoutSeconds: 5, failureThreshold: 60}
    readiness: {periodSeconds: 5, timeoutSeconds: 5, failureThreshold: 3}
    liveness: {periodSeconds: 10, timeoutSeconds: 5, failureThreshold: 6}
  pod: {}

proxy:
  enabled: true
  replicas: 2
  config: {}
  configSecret: ""
  # Other keys are copied to the spec of the Service. `ports` chooses the node ports of remoting and grpc, as in
  # [{name: remoting, nodePort: 30080}].
  # Remoting clients outside Kubernetes also need config.remotingAccessAddr: the address at which they reach port 8080.
  service: {type: ClusterIP, annotations: {}}
  resources:
    requests: {cpu: 100m, memory: 256Mi}
  disruptionBudget: {enabled: true, maxUnavailable: 1}
  probes:
    startup: {periodSeconds: 2, timeoutSeconds: 5, failureThreshold: 60}
    readiness: {periodSeconds: 5, timeoutSeconds: 5, failureThreshold: 3}
    liveness: {periodSeconds: 10, timeoutSeconds: 5, failureThreshold: 6}
  pod: {}

console:
  enabled: true
  # The keys of docs/operating/console-setup.md.
  config: {}
  configSecret: ""
  # Like the proxy's. Its port is named http.
  service: {type: ClusterIP, annotations: {}}
  # For its users, audit log and charts.
  persistence: {enabled: true, size: 2Gi, storageClass: ""}
  resources:
    requests: {cpu: 50m, memory: 128Mi}
  probes:
    startup: {periodSeconds: 2, timeoutSeconds: 5, failureThreshold: 60}
    readiness: {periodSeconds: 5, timeoutSeconds: 5, failureThreshold: 3}
    liveness: {periodSeconds: 10, timeoutSeconds: 5, failureThreshold: 6}
  pod: {}

# Scrapes controllers, brokers and proxies. Requires the Prometheus Operator.
serviceMonitor:
  enabled: false
  # The labels by which your Prometheus selects ServiceMonitors.
  labels: {}
  interval: 30s
  # The alert rules in distribution/monitoring expect this value in the label `job`.
  job: rocketmq
