# MySQL at mysql:3306, user and database app.
#   kubectl create secret generic mysql --from-literal=password="$(openssl rand -hex 16)" \
#     --from-literal=root-password="$(openssl rand -hex 16)"
#   kubectl apply -f mysql.yaml
apiVersion: v1
kind: Service
metadata:
  name: mysql
spec:
  selector: {app.kubernetes.io/name: mysql}
  ports:
    - {name: mysql, port: 3306}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: mysql
spec:
  serviceName: mysql
  replicas: 1
  selector:
    matchLabels: {app.kubernetes.io/name: mysql}
  template:
    metadata:
      labels: {app.kubernetes.io/name: mysql}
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
        - name: mysql
          image: docker.io/library/mysql:9.6.0
          args:
            - mysqld
            # MySQL initialises only an empty directory, so it cannot use the volume's root.
            - --datadir=/var/lib/mysql/data
            # Each commit is flushed, both in the redo log and in the binary log.
            - --innodb-flush-log-at-trx-commit=1
            - --sync-binlog=1
            # The default of 30 days could fill the volume.
            - --binlog-expire-logs-seconds=86400
          env:
            - {name: MYSQL_DATABASE, value: app}
            - {name: MYSQL_USER, value: app}
            - name: MYSQL_PASSWORD
              valueFrom:
                secretKeyRef: {name: mysql, key: password}
            - {name: MYSQL_ROOT_HOST, value: localhost}
            - name: MYSQL_ROOT_PASSWORD
              valueFrom:
                secretKeyRef: {name: mysql, key: root-password}
          # The probe uses TCP, which stays closed while the image initialises the database. sync
          # then makes the initial files durable.
          startupProbe:
            exec:
              command: [sh, -c, 'MYSQL_PWD=$MYSQL_PASSWORD mysql -h 127.0.0.1 -u "$MYSQL_USER" -e "DO 1" && sync -f /var/lib/mysql']
            periodSeconds: 2
            timeoutSeconds: 30
            failureThreshold: 900
          readinessProbe:
            exec:
              command: [sh, -c, 'MYSQL_PWD=$MYSQL_PASSWORD mysql -h 127.0.0.1 -u "$MYSQL_USER" -e "DO 1"']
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
