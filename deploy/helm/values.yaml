# Settings of the chart. docs/operate/containers.md shows how to install it.

# Build it from deploy/Containerfile, and push it to your registry.
image: quorate
imagePullSecrets: []

# The number of nodes, at least 3. Each needs its own machine.
# After you raise it, run `quorate join` for the new pods. Before you lower it, run `quorate leave`.
replicas: 3

# The Secret with QUORATE_SECRET and QUORATE_PASSWORD. Default: the name of the release.
secret: ""

# The default kind of bucket in a new cluster: siblings, lww or none.
conflicts: ""

# Look like one Redis server, for software made for Redis. Set it at the first installation.
asRedis: false

# Spread the pods over zones, and place the replicas of each key in different zones.
# Set it at the first installation. It needs Kubernetes 1.35, which gives each pod the zone label of its machine.
zones: false

storage:
  size: 20Gi
  # Default: the cluster's default storage class.
  className: ""

tls:
  # The Secret with tls.crt, tls.key and ca.crt, as cert-manager writes it. With it, clients must use TLS.
  # The certificate must cover *.RELEASE.NAMESPACE.svc, and the names by which clients reach RELEASE-client.
  secret: ""

# Users to add after each installation and upgrade. Rights follow this list. The password is read only for a new user,
# from the key `password` of its Secret. A user that you remove from the list stays until `quorate user delete`.
#   - {name: shop, secret: shop-password, write: [carts], read: [prices], admin: false}
users: []

backup:
  # Where a CronJob backs up the cluster: s3://BUCKET/PREFIX. Default: no backups.
  url: ""
  # The Secret with AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, AWS_REGION and, except for AWS, AWS_ENDPOINT_URL.
  secret: ""
  schedule: "0 3 * * *"
  keep: 7

podMonitor:
  # The Secret with the `username` and `password` of a user for the Prometheus Operator. Default: no PodMonitor.
  secret: ""
  # The labels by which your Prometheus selects PodMonitors.
  labels: {}

# The type of the Service RELEASE-client, which sends clients to ready nodes only.
serviceType: ClusterIP

resources:
  requests: {cpu: 500m, memory: 1Gi}
  limits: {memory: 2Gi}
nodeSelector: {}
tolerations: []

# Further options of `quorate start`.
extraArgs: []
