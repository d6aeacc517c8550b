# MinIO on one drive, at http://minio:9000: access key admin, the password as secret key.
# It flushes an object's data but not the rename that publishes it, so its volume is of the class holdfast-sync.
#   kubectl create secret generic minio --from-literal=password="$(openssl rand -hex 16)"
#   kubectl apply -f sync-class.yaml -f minio.yaml
apiVersion: v1
kind: Service
metadata:
  name: minio
spec:
  selector: {app.kubernetes.io/name: minio}
  ports:
    - {name: http, port: 9000}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: minio
spec:
  serviceName: minio
  replicas: 1
  selector:
    matchLabels: {app.kubernetes.io/name: minio}
  template:
    metadata:
      labels: {app.kubernetes.io/name: minio}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      terminationGracePeriodSeconds: 60
      securityContext:
        runAsNonRoot: true
        runAsUser: 1000
        runAsGroup: 1000
        fsGroup: 1000
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: minio
          image: quay.io/minio/minio:RELEASE.2025-01-20T14-49-07Z
          # MinIO uses a subdirectory, because it cannot read lost+found in the volume's root.
          args: [minio, server, --certs-dir, /tmp/certs, /data/drive]
          env:
            - {name: MINIO_UPDATE, value: "off"}
            - {name: MINIO_BROWSER, value: "off"}
            - {name: MINIO_ROOT_USER, value: admin}
            - name: MINIO_ROOT_PASSWORD
              valueFrom:
                secretKeyRef: {name: minio, key: password}
          startupProbe:
            httpGet: {path: /minio/health/cluster, port: 9000}
            periodSeconds: 2
            timeoutSeconds: 30
            failureThreshold: 900
          readinessProbe:
            httpGet: {path: /minio/health/ready, port: 9000}
            periodSeconds: 5
            timeoutSeconds: 5
          resources:
            requests: {cpu: 100m, memory: 256Mi}
            limits: {memory: 1Gi}
          securityContext:
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /data}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        storageClassName: holdfast-sync
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 2Gi}
