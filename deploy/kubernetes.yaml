# A cluster of three nodes, for installation without Helm. docs/operate/containers.md shows how to install it.
# Generated from deploy/helm by `python -m tools.kubernetes`. Do not edit.
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: quorate
  labels: {app.kubernetes.io/name: quorate}
spec:
  # When machines are drained, only one node is down at a time.
  maxUnavailable: 1
  selector:
    matchLabels: {app.kubernetes.io/name: quorate}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: quorate
  labels: {app.kubernetes.io/name: quorate}
data:
  # The list is not in the StatefulSet, so that a new number of replicas restarts no pod.
  peers: quorate-0.quorate:7601,quorate-1.quorate:7601,quorate-2.quorate:7601
  quorate.toml: |
    log_format = "json"
---
apiVersion: v1
kind: Service
metadata:
  name: quorate
  labels: {app.kubernetes.io/name: quorate}
spec:
  # This Service only gives each pod a name, so pods can move to other addresses.
  clusterIP: None
  # The nodes have to find each other before any of them is ready.
  publishNotReadyAddresses: true
  ipFamilyPolicy: PreferDualStack
  selector: {app.kubernetes.io/name: quorate}
  ports:
    - {name: redis, port: 7401}
    - {name: http, port: 7501}
    - {name: peers, port: 7601}
---
apiVersion: v1
kind: Service
metadata:
  name: quorate-client
  labels: {app.kubernetes.io/name: quorate}
spec:
  # This Service is for clients. It leads only to nodes that are ready.
  type: ClusterIP
  ipFamilyPolicy: PreferDualStack
  selector: {app.kubernetes.io/name: quorate}
  ports:
    # The targets have names, because their numbers differ in pods of 0.13, which serve during an upgrade.
    - {name: redis, port: 7401, targetPort: redis}
    - {name: http, port: 7501, targetPort: http}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: quorate
  labels: {app.kubernetes.io/name: quorate}
spec:
  serviceName: quorate
  replicas: 3
  # The first start needs all nodes at the same time. Updates still restart one pod after the other.
  podManagementPolicy: Parallel
  # An updated node must stay ready for this long before the next one is restarted.
  minReadySeconds: 10
  selector:
    matchLabels: {app.kubernetes.io/name: quorate}
  template:
    metadata:
      labels: {app.kubernetes.io/name: quorate}
      # New settings restart the pods.
      annotations: {checksum/settings: "106e133266ebcf0b718de87e3b3cece1e6c9b3f239cdfc95df108e4b5fce1b6e"}
    spec:
      # Losing a machine with two nodes could lose two of a key's three replicas.
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {app.kubernetes.io/name: quorate}
      terminationGracePeriodSeconds: 30
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 7401
        runAsGroup: 7401
        fsGroup: 7401
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: quorate
          image: quorate
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          args:
            - start
            - --name=$(POD)
            - --host=$(POD)
            - --data=/var/lib/quorate
            - --peers=$(PEERS)
            - --peer-advertise=$(POD).quorate:7601
            - --client-advertise=$(POD).$(DOMAIN):7401
            - --http-advertise=$(POD).$(DOMAIN):7501
            # [::] accepts both IPv4 and IPv6.
            - --peer-listen=[::]:7601
            - --client-listen=[::]:7401
            - --http-listen=[::]:7501
            - --shared-client-listen=[::]:7400
            - --shared-http-listen=[::]:7500
            - --config=/etc/quorate/quorate.toml
            - "--http-host=quorate-client"
            - "--http-host=quorate-client.$(NAMESPACE)"
            - "--http-host=quorate-client.$(NAMESPACE).svc"
            - "--http-host=quorate-client.$(NAMESPACE).svc.cluster.local"
            - "--http-host=quorate"
            - "--http-host=quorate.$(NAMESPACE)"
            - "--http-host=quorate.$(NAMESPACE).svc"
            - "--http-host=quorate.$(NAMESPACE).svc.cluster.local"
          env:
            # Clients connect without TLS. The chart's `tls.secret` turns it on.
            - {name: QUORATE_ALLOW_CLEAR_TEXT, value: "true"}
            - name: NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
            - name: DOMAIN
              value: quorate.$(NAMESPACE).svc
            - name: QUORATE_NODE
              value: quorate-0.$(DOMAIN):7400,quorate-0.$(DOMAIN):7401,quorate-1.$(DOMAIN):7400,quorate-1.$(DOMAIN):7401,quorate-2.$(DOMAIN):7400,quorate-2.$(DOMAIN):7401
            - name: QUORATE_PASSWORD
              valueFrom: {secretKeyRef: {name: quorate, key: QUORATE_PASSWORD}}
            - name: POD
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: PEERS
              valueFrom: {configMapKeyRef: {name: quorate, key: peers}}
          envFrom:
            - secretRef: {name: quorate}
          ports:
            # These two ports lead to all workers of the pod.
            - {name: redis, containerPort: 7400}
            - {name: http, containerPort: 7500}
            # Probes and Prometheus use the admin port, which clients cannot fill.
            - {name: admin-http, containerPort: 64500}
            - {name: peers, containerPort: 7601}
          # Opening a large store after a crash takes time.
          startupProbe:
            httpGet: {path: /healthz, port: admin-http, scheme: HTTP}
            periodSeconds: 5
            failureThreshold: 120
          livenessProbe:
            httpGet: {path: /healthz, port: admin-http, scheme: HTTP}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: admin-http, scheme: HTTP}
            periodSeconds: 5
            timeoutSeconds: 3
          resources:
            limits:
              memory: 2Gi
            requests:
              cpu: 500m
              memory: 1Gi
          volumeMounts:
            - {name: data, mountPath: /var/lib/quorate}
            - {name: settings, mountPath: /etc/quorate}
            - {name: tmp, mountPath: /tmp}
      volumes:
        # `quorate restore` downloads a backup from S3 to this folder.
        - {name: tmp, emptyDir: {}}
        - {name: settings, configMap: {name: quorate, items: [{key: quorate.toml, path: quorate.toml}]}}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 20Gi}
