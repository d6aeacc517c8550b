# WordPress at http://wordpress, with MariaDB in the same pod. The first visitor sets WordPress up,
# so do that yourself before you expose it.
# WordPress flushes no upload, so the volume of its files is of the class holdfast-sync.
#   kubectl create secret generic wordpress --from-literal=password="$(openssl rand -hex 16)" \
#     --from-literal=root-password="$(openssl rand -hex 16)"
#   kubectl apply -f sync-class.yaml -f wordpress.yaml
apiVersion: v1
kind: Service
metadata:
  name: wordpress
spec:
  selector: {app.kubernetes.io/name: wordpress}
  ports:
    - {name: http, port: 80}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: wordpress
spec:
  serviceName: wordpress
  replicas: 1
  selector:
    matchLabels: {app.kubernetes.io/name: wordpress}
  template:
    metadata:
      labels: {app.kubernetes.io/name: wordpress}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      terminationGracePeriodSeconds: 60
      securityContext:
        runAsNonRoot: true
        runAsUser: 33
        runAsGroup: 33
        fsGroup: 33
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
        sysctls:
          - {name: net.ipv4.ip_unprivileged_port_start, value: "80"}
      initContainers:
        # This copies WordPress atomically. The image's own copy step would mistake a partial copy
        # for a complete one after a power cut.
        # From then on WordPress updates itself on the volume; a newer image brings only PHP and Apache.
        - name: copy
          image: docker.io/library/wordpress:6.9.4-php8.4-apache
          command:
            - sh
            - -ec
            - |
              [ ! -e /files/html ] || exit 0
              rm -rf /files/new
              cp -R /usr/src/wordpress /files/new
              mv /files/new /files/html
          resources:
            requests: {cpu: 100m, memory: 64Mi}
            limits: {memory: 256Mi}
          securityContext:
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: files, mountPath: /files}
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
            - --bind-address=127.0.0.1
          env:
            - {name: MARIADB_DATABASE, value: wordpress}
            - {name: MARIADB_USER, value: wordpress}
            - name: MARIADB_PASSWORD
              valueFrom:
                secretKeyRef: {name: wordpress, key: password}
            - {name: MARIADB_ROOT_HOST, value: localhost}
            - name: MARIADB_ROOT_PASSWORD
              valueFrom:
                secretKeyRef: {name: wordpress, key: root-password}
          # The probe uses TCP, which stays closed while the image initialises the database. sync
          # then makes the initial files durable.
          startupProbe:
            exec:
              command: [sh, -c, 'MYSQL_PWD=$MARIADB_PASSWORD mariadb -h 127.0.0.1 -u "$MARIADB_USER" -e "DO 1" && sync -f /var/lib/mysql']
            periodSeconds: 1
            timeoutSeconds: 30
            failureThreshold: 1800
          readinessProbe:
            exec:
              command: [sh, -c, 'MYSQL_PWD=$MARIADB_PASSWORD mariadb -h 127.0.0.1 -u "$MARIADB_USER" -e "DO 1"']
            periodSeconds: 5
            timeoutSeconds: 5
          resources:
            requests: {cpu: 100m, memory: 256Mi}
            limits: {memory: 1Gi}
          securityContext:
            runAsUser: 999
            runAsGroup: 999
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: database, mountPath: /var/lib/mysql}
        - name: wordpress
          image: docker.io/library/wordpress:6.9.4-php8.4-apache
          args: [apache2-foreground]
          env:
            - {name: WORDPRESS_DB_HOST, value: 127.0.0.1}
            - {name: WORDPRESS_DB_NAME, value: wordpress}
            - {name: WORDPRESS_DB_USER, value: wordpress}
            - name: WORDPRESS_DB_PASSWORD
              valueFrom:
                secretKeyRef: {name: wordpress, key: password}
          # The probes fetch a static file, because pages redirect to the site's public name.
          startupProbe:
            httpGet: {path: /wp-includes/images/blank.gif, port: 80}
            periodSeconds: 1
            timeoutSeconds: 30
            failureThreshold: 1800
          readinessProbe:
            httpGet: {path: /wp-includes/images/blank.gif, port: 80}
            periodSeconds: 5
            timeoutSeconds: 5
          resources:
            requests: {cpu: 100m, memory: 128Mi}
            limits: {memory: 1Gi}
          securityContext:
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: files, mountPath: /var/www/html, subPath: html}
  volumeClaimTemplates:
    - metadata:
        name: database
      spec:
        storageClassName: holdfast
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 2Gi}
    - metadata:
        name: files
      spec:
        storageClassName: holdfast-sync
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 2Gi}
