{{- if (.Values.dns).enabled }}
{{- if .Values.settings.CVLAN_DNS_LISTEN }}{{ fail "dns.enabled sets CVLAN_DNS_LISTEN itself; remove it from settings" }}{{ end }}
# The name server of the tenants' zones. HAProxy does not forward UDP, so this Service selects the controllers.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "cvlan.name" . }}-dns
  labels: {{- include "cvlan.labels" . | nindent 4 }}
  {{- with .Values.dns.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ .Values.dns.serviceType | default "LoadBalancer" }}
  {{- with .Values.ipFamilyPolicy }}
  ipFamilyPolicy: {{ . }}
  {{- end }}
  selector: {{- include "cvlan.selector" . | nindent 4 }}
  ports:
    - {name: dns, port: 53, targetPort: dns}
    - {name: dns-udp, port: 53, targetPort: dns-udp, protocol: UDP}
{{- end }}
