# PostgreSQL at postgresql:5432, user postgres.
#   kubectl create secret generic postgresql --from-literal=password="$(openssl rand -hex 16)"
#   kubectl apply -f postgresql.yaml
apiVersion: v1
kind: Service
metadata:
  name: postgresql
spec:
  selector: {app.kubernetes.io/name: postgresql}
  # There is no other pod to prefer, and after a failover the probes pass about 2 s later than PostgreSQL is ready.
  publishNotReadyAddresses: true
  ports:
    - {name: postgresql, port: 5432}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: postgresql
spec:
  serviceName: postgresql
  replicas: 1
  selector:
    matchLabels: {app.kubernetes.io/name: postgresql}
  template:
    metadata:
      labels: {app.kubernetes.io/name: postgresql}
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
        - name: postgresql
          image: docker.io/library/postgres:17.11-trixie
          # PostgreSQL's defaults, spelled out: with one of them off, a power cut loses commits.
          args: [postgres, -c, fsync=on, -c, synchronous_commit=on, -c, full_page_writes=on]
          env:
            # initdb refuses the volume's root, which contains lost+found.
            - {name: PGDATA, value: /var/lib/postgresql/data/pgdata}
            - {name: POSTGRES_INITDB_ARGS, value: --data-checksums}
            - name: POSTGRES_PASSWORD
              valueFrom:
                secretKeyRef: {name: postgresql, key: password}
          # The probe uses TCP, which stays closed while the image initialises the database. The
          # image does not flush pg_hba.conf, so the probe runs sync.
          startupProbe:
            exec:
              command: [sh, -c, 'pg_isready -h 127.0.0.1 -U postgres && sync -f "$PGDATA"']
            periodSeconds: 2
            timeoutSeconds: 30
            failureThreshold: 900
          readinessProbe:
            exec:
              command: [pg_isready, -h, 127.0.0.1, -U, postgres]
            periodSeconds: 5
            timeoutSeconds: 5
          resources:
            requests: {cpu: 100m, memory: 256Mi}
            limits: {memory: 1Gi}
          securityContext:
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /var/lib/postgresql/data}
            - {name: shm, mountPath: /dev/shm}
      volumes:
        # Parallel queries need more than a container's 64 MiB.
        - name: shm
          emptyDir: {medium: Memory, sizeLimit: 256Mi}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        storageClassName: holdfast
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 2Gi}
