# docs/containers.md describes the installation, and how further controllers join.

# 1, 3 or 5. Three controllers tolerate one failure, and five tolerate two. Before you scale down, remove the controllers
# with the highest numbers: `cvlanctl cluster remove cvlan-2`. Otherwise the cluster loses its quorum.
replicas: 3

# Set this to true once all controllers have joined. If the first controller then loses its volume, it waits for a join
# token instead of founding a second cluster.
founded: false

image:
  repository: cvlan-controller
  # Empty: the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  # Secrets with registry credentials: [{name: registry}]
  pullSecrets: []

# The Service for administrators.
people:
  # Required. The URL of the API and the web UI, such as https://vpn.example.net:8443.
  url: ""
  # ClusterIP, NodePort or LoadBalancer.
  serviceType: LoadBalancer
  annotations: {}

# HAProxy between the Service of people.url and the controllers. Turn it on if Tailscale apps join: without it, they stay
# with a silent controller until TCP gives up. It needs trustedProxies to contain the network of its pods.
proxy:
  enabled: false
  image: docker.io/library/haproxy:3.2-alpine
  replicas: 2
  clusterDomain: cluster.local

machines:
  # Required. The URLs at which machines reach nodePort over TCP and UDP: one for each Kubernetes node, or a load balancer's.
  # Example: [https://k1.example.net:30444, https://k2.example.net:30444]
  urls: []
  nodePort: 30444
  annotations: {}

# A Service with port 53 on UDP and TCP, for the HTTPS certificates of nodes (docs/https.md).
dns:
  enabled: false
  # ClusterIP, NodePort or LoadBalancer. A certificate authority queries only port 53.
  serviceType: LoadBalancer
  annotations: {}

# PreferDualStack gives the public Services IPv4 and IPv6 addresses. Empty: the cluster's default.
ipFamilyPolicy: ""

storage:
  size: 10Gi
  # Empty: the cluster's default class. Choose fast local disks, because each write waits for a quorum of them.
  className: ""

# Further settings of the controller (`cvlan-api --help`): {CVLAN_HISTORY_DAYS: "30"}
# With CVLAN_ACME_DOMAIN, the Service of people.url also gets port 80, for the ACME server.
settings: {}

# The networks of load balancers that are trusted to send a client's address with the PROXY protocol.
trustedProxies: []

# required: two controllers never share a Kubernetes node. preferred: they may, if there are too few nodes.
spread: required

resources:
  requests: {cpu: 100m, memory: 256Mi}
  limits: {memory: 2Gi}

nodeSelector: {}
tolerations: []
priorityClassName: ""
# For Prometheus: {prometheus.io/scrape: "true", prometheus.io/port: "9443"}
podAnnotations: {}
