# Settings of the chart. docs/operate/containers.md shows how to install it.

# Build it from deploy/Containerfile, and push it to your registry.
image: quorate
imagePullSecrets: []

# The number of nodes, at least 3. Each needs its own machine.
# New pods join the cluster automatically. Before you lower it, run `quorate leave` for the last pods.
replicas: 3

# Fit all pods on one small machine, as in kind or minikube. Losing that machine loses the data.
singleMachine: false

# The Secret with QUORATE_SECRET and QUORATE_PASSWORD. Default: the name of the release.
secret: ""

# The default kind of bucket in a new cluster: siblings, lww or none.
conflicts: ""

# Look like one Redis server, for software made for Redis. Set it at the first installation.
asRedis: false

# Spread the pods over zones, and place the replicas of each key in different zones.
# Set it at the first installation. It needs Kubernetes 1.35, which gives each pod the zone label of its machine.
zones: false

# Settings of every node: see docs/reference/configuration.md. A change restarts the pods.
# The chart itself sets names, addresses, secrets and the certificate for clients.
#   {cache_bytes_max: 536870912, request_timeout_ms: 2000, http_hosts: [quorate.example.com]}
# For production, set `workers: auto` at the first installation, with `resources.limits` of 1 cpu and 1Gi for each worker.
# A higher number later adds workers. Before you lower it, run `quorate leave` for each pod's last workers.
settings: {}

storage:
  # To grow the volumes later, see docs/operate/containers.md.
  size: 20Gi
  # Default: the cluster's default storage class.
  className: ""

tls:
  # The Secret with tls.crt, tls.key and ca.crt, as cert-manager writes it. With it, clients must use TLS.
  # The certificate must cover *.RELEASE.NAMESPACE.svc, and the names by which clients reach RELEASE-client.
  # Default: no TLS. Clients need the password, and send it and their data in clear text over the pods' network.
  secret: ""
  # Without a Secret, the chart refuses the `serviceType` NodePort or LoadBalancer, unless you set this.
  allowExternalClearText: false

# Users to add after each installation and upgrade. Rights follow this list. The password is read only for a new user,
# from the key `password` of its Secret. A user that you remove from the list stays until `quorate user delete`.
#   - {name: shop, secret: shop-password, write: [carts], read: [prices], admin: false}
users: []

backup:
  # Where a CronJob backs up the cluster: s3://BUCKET/PREFIX, or gs:// or az://. Default: no backups.
  url: ""
  # The Secret with AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, AWS_REGION and, except for AWS, AWS_ENDPOINT_URL.
  # For gs:// and az://, it has the GOOGLE_ or AZURE_ variables instead.
  secret: ""
  # The Secret whose `backup.key` encrypts the backups. Only the CronJob mounts it. Default: no encryption.
  keySecret: ""
  schedule: "0 3 * * *"
  # A number of backups, or a period such as 30d.
  keep: 7
  # From the next backup on, the nodes also archive their changes, so that any second can be restored.
  # To turn that off again, also run `quorate backup stop-history`.
  history: false

# The nodes' service account, if a cloud role gives them access to S3.
serviceAccountName: ""

podMonitor:
  # The Secret with the `username` and `password` of a user for the Prometheus Operator. Default: no PodMonitor.
  secret: ""
  # The labels by which your Prometheus selects PodMonitors.
  labels: {}

# The type of the Service RELEASE-client, which sends clients to ready nodes only.
serviceType: ClusterIP

# After each change, a job joins new pods and restarts outdated ones, each only while all others are ready.
# Set this where Helm's hooks do not run, or may not create a Role. You must then run `quorate join` yourself, and
# Kubernetes restarts pods even while another one is down.
plainRollout: false

resources:
  # Default: 500m and 1Gi, or with singleMachine 100m and 256Mi.
  requests: {}
  limits: {memory: 2Gi}
nodeSelector: {}
tolerations: []

# Further options of `quorate start`.
extraArgs: []
# For nodes and jobs, in the format of Kubernetes. Settings such as tls_client_ca can name files in these volumes.
# A Secret with a private key needs `defaultMode: 288`, which is 0440.
extraEnv: []
extraVolumes: []
extraVolumeMounts: []
