# MongoDB, a standalone server, at mongodb://root:PASSWORD@mongodb/?journal=true.
# Clients must set journal=true. Without it, the server acknowledges a write up to 100 ms before it flushes the journal.
#   kubectl create secret generic mongodb --from-literal=password="$(openssl rand -hex 16)"
#   kubectl apply -f mongodb.yaml
apiVersion: v1
kind: Service
metadata:
  name: mongodb
spec:
  selector: {app.kubernetes.io/name: mongodb}
  ports:
    - {name: mongodb, port: 27017}
---
# The image creates the user with mongosh, which would send telemetry and look for updates.
apiVersion: v1
kind: ConfigMap
metadata:
  name: mongodb
data:
  mongosh.conf: |
    mongosh: {forceDisableTelemetry: true, updateURL: "", snippetIndexSourceURLs: ""}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: mongodb
spec:
  serviceName: mongodb
  replicas: 1
  selector:
    matchLabels: {app.kubernetes.io/name: mongodb}
  template:
    metadata:
      labels: {app.kubernetes.io/name: mongodb}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      terminationGracePeriodSeconds: 60
      securityContext:
        runAsNonRoot: true
        runAsUser: 999
        runAsGroup: 999
        fsGroup: 999
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: mongodb
          image: docker.io/library/mongo:8.0.23-noble
          args: [mongod, --wiredTigerCacheSizeGB, "0.25"]
          env:
            - {name: MONGO_INITDB_ROOT_USERNAME, value: root}
            - name: MONGO_INITDB_ROOT_PASSWORD
              valueFrom:
                secretKeyRef: {name: mongodb, key: password}
          # While the image creates the user, the server listens only on the loopback address.
          startupProbe:
            tcpSocket: {port: 27017}
            periodSeconds: 2
            timeoutSeconds: 30
            failureThreshold: 900
          readinessProbe:
            tcpSocket: {port: 27017}
            periodSeconds: 5
            timeoutSeconds: 5
          resources:
            requests: {cpu: 100m, memory: 256Mi}
            limits: {memory: 1Gi}
          securityContext:
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /data/db}
            - {name: config, mountPath: /etc/mongosh.conf, subPath: mongosh.conf}
      volumes:
        - name: config
          configMap: {name: mongodb}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        storageClassName: holdfast
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 2Gi}
