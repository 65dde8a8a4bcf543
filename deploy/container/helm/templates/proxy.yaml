{{- if (.Values.proxy).enabled }}
{{- if not .Values.trustedProxies }}{{ fail "proxy.enabled needs trustedProxies: the network of the proxy's pods" }}{{ end }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "cvlan.name" . }}-proxy
  labels: {{- include "cvlan.proxySelector" . | nindent 4 }}
data:
  haproxy.cfg: | {{- include "cvlan.proxyConfig" . | nindent 4 }}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ include "cvlan.name" . }}-proxy
  labels: {{- include "cvlan.proxySelector" . | nindent 4 }}
spec:
  replicas: {{ .Values.proxy.replicas }}
  selector:
    matchLabels: {{- include "cvlan.proxySelector" . | nindent 6 }}
  template:
    metadata:
      labels: {{- include "cvlan.proxySelector" . | nindent 8 }}
      annotations:
        checksum/config: {{ include "cvlan.proxyConfig" . | sha256sum }}
    spec:
      automountServiceAccountToken: false
      # HAProxy's graceful stop would wait for apps, which stay connected.
      terminationGracePeriodSeconds: 10
      {{- with .Values.image.pullSecrets }}
      imagePullSecrets: {{- toYaml . | nindent 8 }}
      {{- end }}
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        seccompProfile: {type: RuntimeDefault}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {{- include "cvlan.proxySelector" . | nindent 14 }}
      containers:
        - name: proxy
          image: {{ .Values.proxy.image | quote }}
          ports:
            - {name: people, containerPort: 8443}
            {{- with include "cvlan.acmeListen" . }}
            - {name: acme, containerPort: {{ splitList ":" . | last }}}
            {{- end }}
          lifecycle: {preStop: {sleep: {seconds: 5}}}
          readinessProbe:
            tcpSocket: {port: people}
            initialDelaySeconds: 3
          resources:
            requests: {cpu: 50m, memory: 64Mi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: config, mountPath: /usr/local/etc/haproxy, readOnly: true}
      volumes:
        - name: config
          configMap: {name: {{ include "cvlan.name" . }}-proxy}
{{- end }}
