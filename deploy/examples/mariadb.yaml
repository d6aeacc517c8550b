# MariaDB at mariadb:3306, user and database app.
#   kubectl create secret generic mariadb --from-literal=password="$(openssl rand -hex 16)" \
#     --from-literal=root-password="$(openssl rand -hex 16)"
#   kubectl apply -f mariadb.yaml
apiVersion: v1
kind: Service
metadata:
  name: mariadb
spec:
  selector: {app.kubernetes.io/name: mariadb}
  ports:
    - {name: mariadb, port: 3306}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: mariadb
spec:
  serviceName: mariadb
  replicas: 1
  selector:
    matchLabels: {app.kubernetes.io/name: mariadb}
  template:
    metadata:
      labels: {app.kubernetes.io/name: mariadb}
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
        - name: mariadb
          image: docker.io/library/mariadb:11.8.8-noble
          args:
            - mariadbd
            # In the volume's root, lost+found would count as a database.
            - --datadir=/var/lib/mysql/data
            # Each commit is flushed, also in the binary log if you turn that on.
            - --innodb-flush-log-at-trx-commit=1
            - --sync-binlog=1
          env:
            - {name: MARIADB_DATABASE, value: app}
            - {name: MARIADB_USER, value: app}
            - name: MARIADB_PASSWORD
              valueFrom:
                secretKeyRef: {name: mariadb, key: password}
            - {name: MARIADB_ROOT_HOST, value: localhost}
            - name: MARIADB_ROOT_PASSWORD
              valueFrom:
                secretKeyRef: {name: mariadb, key: root-password}
          # The probe uses TCP, which stays closed while the image initialises the database. sync
          # then makes the initial files durable.
          startupProbe:
            exec:
              command: [sh, -c, 'MYSQL_PWD=$MARIADB_PASSWORD mariadb -h 127.0.0.1 -u "$MARIADB_USER" -e "DO 1" && sync -f /var/lib/mysql']
            periodSeconds: 2
            timeoutSeconds: 30
            failureThreshold: 900
          readinessProbe:
            exec:
              command: [sh, -c, 'MYSQL_PWD=$MARIADB_PASSWORD mariadb -h 127.0.0.1 -u "$MARIADB_USER" -e "DO 1"']
            periodSeconds: 5
            timeoutSeconds: 5
          resources:
            requests: {cpu: 100m, memory: 256Mi}
            limits: {memory: 1Gi}
          securityContext:
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /var/lib/mysql}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        storageClassName: holdfast
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 2Gi}
