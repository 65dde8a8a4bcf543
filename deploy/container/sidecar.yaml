# A web server whose pod is a machine in a CVLAN, reachable at web-0.office.internal. The agent runs in sidecar containers
# (Kubernetes 1.29); docs/containers.md lists their requirements. First create a token for one machine:
#   cvlanctl token create --cvlan office --expires 1h -o name >token && kubectl create secret generic web-cvlan --from-file=token
# This is a StatefulSet, because each new pod of a Deployment would register as a new machine.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: web
spec:
  serviceName: web
  replicas: 1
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
        - name: token
          secret: {secretName: web-cvlan}
  # The volume preserves the node's identity across restarts.
  volumeClaimTemplates:
    - metadata: {name: machine}
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: 100Mi}}
