# A web server whose pods are ephemeral nodes of a CVLAN: each joins when it starts, and leaves when it stops. The agent runs
# in sidecar containers (Kubernetes 1.29); docs/containers.md lists their requirements. First create a token:
#   cvlanctl token create --cvlan office --ephemeral --tag web --max-uses 1000 --expires 90d -o name >token &&
#   kubectl create secret generic web-cvlan --from-file=token
apiVersion: apps/v1
kind: Deployment
metadata:
  name: web
spec:
  replicas: 2
  selector:
    matchLabels: {app: web}
  template:
    metadata:
      labels: {app: web}
    spec:
      initContainers:
        - name: cvland
          image: cvlan-machine:latest
          command: [/usr/bin/cvland]
          restartPolicy: Always
          securityContext:
            runAsUser: 0
            capabilities: {drop: [ALL], add: [NET_ADMIN]}
          volumeMounts:
            - {name: tun, mountPath: /dev/net/tun}
            - {name: run, mountPath: /run/cvlan}
            - {name: machine, mountPath: /var/lib/cvland, subPath: cvland}
        - name: cvlan-ctrl
          image: cvlan-machine:latest
          command: [/usr/bin/cvlan-ctrl]
          restartPolicy: Always
          env:
            - {name: CVLAN_TOKEN_FILE, value: /run/token/token}
            - {name: CVLAN_LEAVE_ON_EXIT, value: "1"}
          securityContext:
            runAsUser: 0
            capabilities: {drop: [ALL]}
          # The web server starts once the pod's tunnel is up.
          startupProbe:
            exec: {command: [/usr/bin/cvlan-ctrl, status, --ready]}
            timeoutSeconds: 10
            periodSeconds: 2
            failureThreshold: 150
          volumeMounts:
            - {name: run, mountPath: /run/cvlan}
            - {name: token, mountPath: /run/token, readOnly: true}
            - {name: machine, mountPath: /var/lib/cvlan, subPath: cvlan}
      containers:
        - name: web
          image: docker.io/library/nginx:stable-alpine
          ports: [{containerPort: 80}]
      volumes:
        - name: tun
          hostPath: {path: /dev/net/tun, type: CharDevice}
        - name: run
          emptyDir: {}
        # The pod keeps its node if a container crashes.
        - name: machine
          emptyDir: {}
        - name: token
          secret: {secretName: web-cvlan}
