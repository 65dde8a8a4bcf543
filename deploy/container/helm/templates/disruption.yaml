{{- if gt (int .Values.replicas) 1 }}
# A node drain evicts one controller at a time.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "cvlan.name" . }}
  labels: {{- include "cvlan.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "cvlan.selector" . | nindent 6 }}
{{- end }}
