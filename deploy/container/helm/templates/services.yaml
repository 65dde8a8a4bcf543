# A DNS name for each controller, such as {{ include "cvlan.name" . }}-0.{{ include "cvlan.name" . }}-members.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "cvlan.name" . }}-members
  labels: {{- include "cvlan.labels" . | nindent 4 }}
spec:
  clusterIP: None
  # Controllers must resolve each other before they are ready.
  publishNotReadyAddresses: true
  selector: {{- include "cvlan.selector" . | nindent 4 }}
  ports:
    - {name: members, port: 8445}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ include "cvlan.name" . }}-people
  labels: {{- include "cvlan.labels" . | nindent 4 }}
  {{- with .Values.people.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ .Values.people.serviceType }}
  {{- with .Values.ipFamilyPolicy }}
  ipFamilyPolicy: {{ . }}
  {{- end }}
  selector: {{- include ((.Values.proxy).enabled | default false | ternary "cvlan.proxySelector" "cvlan.selector") . | nindent 4 }}
  ports:
    - {name: people, port: 8443, targetPort: people}
    {{- if include "cvlan.acmeListen" . }}
    - {name: acme, port: 80, targetPort: acme}
    {{- end }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ include "cvlan.name" . }}-machines
  labels: {{- include "cvlan.labels" . | nindent 4 }}
  {{- with .Values.machines.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: NodePort
  {{- with .Values.ipFamilyPolicy }}
  ipFamilyPolicy: {{ . }}
  {{- end }}
  # Preserves the source addresses, which STUN reports to machines. Only Kubernetes nodes with a controller respond.
  externalTrafficPolicy: Local
  # Without a leader no controller is ready, but all still relay packets.
  publishNotReadyAddresses: true
  selector: {{- include "cvlan.selector" . | nindent 4 }}
  ports:
    - {name: machines, port: 8444, targetPort: machines, nodePort: {{ .Values.machines.nodePort }}}
    - {name: machines-udp, port: 8444, targetPort: machines-udp, nodePort: {{ .Values.machines.nodePort }}, protocol: UDP}
