# Workers with static indices: pod shards-0 has index 0, and keeps it while it is restarted or
# moved, because its number is its PID. It needs Kubernetes 1.28, which puts that number into a label.
# Use your own image, with fabric-node copied into it: see deploy/Dockerfile.
apiVersion: v1
kind: Service
metadata:
  name: shards
  labels: {app.kubernetes.io/name: shards}
spec:
  clusterIP: None
  selector: {app.kubernetes.io/name: shards}
  ports:
    - {name: http, port: 8223}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: shards
  labels: {app.kubernetes.io/name: shards}
spec:
  serviceName: shards
  replicas: 3
  podManagementPolicy: Parallel
  selector:
    matchLabels: {app.kubernetes.io/name: shards}
  template:
    metadata:
      labels: {app.kubernetes.io/name: shards}
    spec:
      automountServiceAccountToken: false
      terminationGracePeriodSeconds: 30
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        fsGroup: 65532
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: worker
          image: registry.example.com/shards:1
          command: ["/usr/local/bin/fabric-node"]
          args: ["balance", "-k", "shards", "--rejoin", "10m", "--http", "0.0.0.0:8223", "--", "/app/worker"]
          env:
            - name: FABRIC_ID
              valueFrom: {fieldRef: {fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']"}}
            - name: FABRIC_SERVER
              value: nats://nats:4222
          envFrom:
            - secretRef: {name: nats-login}  # NATS_USER and NATS_PASSWORD
          ports:
            - {name: http, containerPort: 8223}
          startupProbe:
            httpGet: {path: /livez, port: 8223}
            periodSeconds: 2
            failureThreshold: 30
          livenessProbe:
            httpGet: {path: /livez, port: 8223}
          readinessProbe:
            httpGet: {path: /readyz, port: 8223}
            periodSeconds: 5
          resources:
            requests: {cpu: 50m, memory: 64Mi}
            limits: {memory: 512Mi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /data}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 1Gi}
