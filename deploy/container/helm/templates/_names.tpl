{{- define "cvlan.name" -}}
{{- if contains "cvlan" .Release.Name }}{{ .Release.Name }}{{ else }}{{ .Release.Name }}-cvlan{{ end }}
{{- end }}

{{- define "cvlan.selector" -}}
app.kubernetes.io/name: cvlan
app.kubernetes.io/instance: {{ .Release.Name }}
{{- end }}

{{- define "cvlan.labels" -}}
{{ include "cvlan.selector" . }}
app.kubernetes.io/version: {{ .Values.image.tag | default .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
{{- end }}

{{- define "cvlan.member" -}}
{{ include "cvlan.name" .root }}-{{ .number }}.{{ include "cvlan.name" .root }}-members:8445
{{- end }}

{{- /* The listener for ACME's HTTP-01 challenges; empty without ACME. The pod has no capability to bind port 80. */}}
{{- define "cvlan.acmeListen" -}}
{{- if .Values.settings.CVLAN_ACME_DOMAIN }}{{ .Values.settings.CVLAN_ACME_LISTEN | default "[::]:8080" }}{{ end }}
{{- end }}
