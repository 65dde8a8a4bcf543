# docs/containers.md says how to install the chart and how the controllers after the first one join.

# 1, 3 or 5; three may lose one, five may lose two. Before you choose less, take those with the highest numbers out of
# the cluster: `cvlanctl cluster remove cvlan-2`. Otherwise the rest has no majority, and does not answer.
replicas: 3

# Set this to true once all controllers have joined. The first controller then never begins a second cluster if it loses
# its volume, but waits for a join token, like the others.
founded: false

image:
  repository: cvlan-controller
  # Empty: the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  # Secrets with the registry's password: [{name: registry}]
  pullSecrets: []

people:
  # Where people and scripts reach the API and the web page, such as https://vpn.example.net:8443. Needed.
  url: ""
  # ClusterIP, NodePort or LoadBalancer.
  serviceType: LoadBalancer
  annotations: {}

machines:
  # Where machines reach port nodePort, by TCP and UDP: one address for each Kubernetes node, or that of a load balancer
  # in front of them, such as [https://k1.example.net:30444, https://k2.example.net:30444]. Needed.
  urls: []
  nodePort: 30444
  annotations: {}

# PreferDualStack gives the Services for administrators and machines IPv4 and IPv6 addresses. Empty: the cluster's default.
ipFamilyPolicy: ""

storage:
  size: 10Gi
  # Empty: the cluster's default class. Take one with fast and local disks; each change waits for two of them.
  className: ""

# Further settings of the controller (`cvlan-api --help`): {CVLAN_HISTORY_DAYS: "30"}
# With CVLAN_ACME_DOMAIN, the Service of people.url also gets port 80, for the ACME server.
settings: {}

# Networks of the proxies that may name a client's address, if a load balancer sends the PROXY protocol.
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
