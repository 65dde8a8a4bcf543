apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ include "cvlan.name" . }}
  labels: {{- include "cvlan.labels" . | nindent 4 }}
spec:
  serviceName: {{ include "cvlan.name" . }}-members
  replicas: {{ .Values.replicas }}
  # An ordered start would deadlock after a power failure, because no controller is ready without a quorum.
  podManagementPolicy: Parallel
  # A rolling update continues once the restarted controller is ready.
  minReadySeconds: 10
  selector:
    matchLabels: {{- include "cvlan.selector" . | nindent 6 }}
  template:
    metadata:
      labels: {{- include "cvlan.labels" . | nindent 8 }}
      annotations:
        checksum/members: {{ include (print $.Template.BasePath "/members.yaml") . | sha256sum }}
        {{- with .Values.podAnnotations }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    spec:
      terminationGracePeriodSeconds: 30
      automountServiceAccountToken: false
      # Service links would add environment variables that look like settings.
      enableServiceLinks: false
      {{- with .Values.image.pullSecrets }}
      imagePullSecrets: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.priorityClassName }}
      priorityClassName: {{ . }}
      {{- end }}
      {{- with .Values.nodeSelector }}
      nodeSelector: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.tolerations }}
      tolerations: {{- toYaml . | nindent 8 }}
      {{- end }}
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        # Changing ownership at every start would make the keys readable by the group.
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      affinity:
        podAntiAffinity:
          {{- if eq .Values.spread "required" }}
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {{- include "cvlan.selector" . | nindent 18 }}
          {{- else }}
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {{- include "cvlan.selector" . | nindent 20 }}
          {{- end }}
      containers:
        - name: controller
          image: "{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}"
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          env:
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: CVLAN_CONFIG
              value: /etc/cvlan/$(POD_NAME).yaml
            - name: CVLAN_JOIN_TOKEN_FILE
              value: /run/join/$(POD_NAME)
            - name: CVLAN_ADVERTISE_API
              value: {{ required "people.url is required: the URL of the API and the web UI" .Values.people.url | quote }}
            - name: CVLAN_ADVERTISE_NODE
              value: {{ required "machines.urls is required: the URLs at which machines reach machines.nodePort" .Values.machines.urls | join "," | quote }}
            {{- with .Values.trustedProxies }}
            - name: CVLAN_TRUSTED_PROXIES
              value: {{ join "," . | quote }}
            {{- end }}
            {{- with include "cvlan.acmeListen" . }}
            - name: CVLAN_ACME_LISTEN
              value: {{ . | quote }}
            {{- end }}
            {{- if (.Values.dns).enabled }}
            # The pod has no capability to bind port 53.
            - name: CVLAN_DNS_LISTEN
              value: "[::]:8053"
            {{- end }}
            {{- range $name, $value := omit .Values.settings "CVLAN_ACME_LISTEN" }}
            - name: {{ $name }}
              value: {{ $value | quote }}
            {{- end }}
          ports:
            - {name: people, containerPort: 8443}
            - {name: machines, containerPort: 8444}
            - {name: machines-udp, containerPort: 8444, protocol: UDP}
            - {name: members, containerPort: 8445}
            - {name: metrics, containerPort: 9443}
            {{- with include "cvlan.acmeListen" . }}
            - {name: acme, containerPort: {{ splitList ":" . | last }}}
            {{- end }}
            {{- if (.Values.dns).enabled }}
            - {name: dns, containerPort: 8053}
            - {name: dns-udp, containerPort: 8053, protocol: UDP}
            {{- end }}
          # Gives every Kubernetes node time to stop sending new connections to this pod.
          lifecycle: {preStop: {sleep: {seconds: 5}}}
          # Allows up to an hour for replaying a long log.
          startupProbe:
            httpGet: {path: /livez, port: metrics}
            periodSeconds: 5
            failureThreshold: 720
          livenessProbe:
            httpGet: {path: /livez, port: metrics}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: metrics}
            periodSeconds: 3
            timeoutSeconds: 3
          resources: {{- toYaml .Values.resources | nindent 12 }}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /var/lib/cvlan-api}
            - {name: members, mountPath: /etc/cvlan, readOnly: true}
            - {name: join, mountPath: /run/join, readOnly: true}
            - {name: tmp, mountPath: /tmp}
      volumes:
        - name: members
          configMap: {name: {{ include "cvlan.name" . }}-members}
        # One join token for each controller except the first. Each token works only once.
        - name: join
          secret: {secretName: {{ include "cvlan.name" . }}-join, optional: true}
        - name: tmp
          emptyDir: {}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ . }}
        {{- end }}
        resources:
          requests: {storage: {{ .Values.storage.size }}}
