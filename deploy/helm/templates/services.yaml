apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}
  labels: {{ include "quorate.labels" . }}
spec:
  # This Service only gives each pod a name, so pods can move to other addresses.
  clusterIP: None
  # The nodes have to find each other before any of them is ready.
  publishNotReadyAddresses: true
  ipFamilyPolicy: PreferDualStack
  selector: {{ include "quorate.labels" . }}
  ports:
    - {name: redis, port: 7401}
    - {name: http, port: 7501}
    - {name: peers, port: 7601}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-client
  labels: {{ include "quorate.labels" . }}
spec:
  # This Service is for clients. It leads only to nodes that are ready.
  type: {{ .Values.serviceType }}
  ipFamilyPolicy: PreferDualStack
  selector: {{ include "quorate.labels" . }}
  ports:
    # The targets have names, because their numbers differ in pods of 0.13, which serve during an upgrade.
    - {name: redis, port: 7401, targetPort: redis}
    - {name: http, port: 7501, targetPort: http}
