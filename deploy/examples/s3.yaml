# An S3 server, the Versity S3 Gateway, at http://s3:7070: access key admin, the password as secret key.
# It flushes no object, so its volume is of the class holdfast-sync.
#   kubectl create secret generic s3 --from-literal=password="$(openssl rand -hex 16)"
#   kubectl apply -f sync-class.yaml -f s3.yaml
apiVersion: v1
kind: Service
metadata:
  name: s3
spec:
  selector: {app.kubernetes.io/name: s3}
  ports:
    - {name: http, port: 7070}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: s3
spec:
  serviceName: s3
  replicas: 1
  selector:
    matchLabels: {app.kubernetes.io/name: s3}
  template:
    metadata:
      labels: {app.kubernetes.io/name: s3}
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
        - name: s3
          image: docker.io/versity/versitygw:v1.8.0
          command: [versitygw, --port, ":7070", --health, /_health, --quiet, posix, /buckets]
          env:
            - {name: ROOT_ACCESS_KEY, value: admin}
            - name: ROOT_SECRET_KEY
              valueFrom:
                secretKeyRef: {name: s3, key: password}
          startupProbe:
            httpGet: {path: /_health, port: 7070}
            periodSeconds: 2
            timeoutSeconds: 30
            failureThreshold: 900
          readinessProbe:
            httpGet: {path: /_health, port: 7070}
            periodSeconds: 5
            timeoutSeconds: 5
          resources:
            requests: {cpu: 100m, memory: 128Mi}
            limits: {memory: 1Gi}
          securityContext:
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
          volumeMounts:
            # In the volume's root, lost+found would count as a bucket.
            - {name: data, mountPath: /buckets, subPath: buckets}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        storageClassName: holdfast-sync
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 2Gi}
