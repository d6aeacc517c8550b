# WordPress with two replicas at http://wordpress-shared. They share their uploads on a ReadWriteMany volume, and use one
# MariaDB. The first visitor sets WordPress up, so do that yourself before you expose it.
# The code, themes and plugins come from the image. To add any, build an image that has them.
#   kubectl create secret generic wordpress-shared --from-literal=password="$(openssl rand -hex 16)" \
#     --from-literal=root-password="$(openssl rand -hex 16)"
#   kubectl apply -f wordpress-shared.yaml
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: wordpress-shared
spec:
  # NFS commits a file when it is closed, so this volume needs no `sync` option.
  storageClassName: holdfast
  accessModes: [ReadWriteMany]
  resources:
    requests: {storage: 2Gi}
---
apiVersion: v1
kind: Service
metadata:
  name: wordpress-shared
spec:
  selector: {app.kubernetes.io/name: wordpress-shared}
  ports:
    - {name: http, port: 80}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: wordpress-shared
spec:
  replicas: 2
  selector:
    matchLabels: {app.kubernetes.io/name: wordpress-shared}
  template:
    metadata:
      labels: {app.kubernetes.io/name: wordpress-shared}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: DoNotSchedule
          nodeTaintsPolicy: Honor
          labelSelector:
            matchLabels: {app.kubernetes.io/name: wordpress-shared}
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
        - name: copy
          image: docker.io/library/wordpress:6.9.4-php8.4-apache
          command: [sh, -ec, 'cp -R /usr/src/wordpress/. /code; mkdir -p /code/wp-content/uploads']
          resources:
            requests: {cpu: 50m, memory: 64Mi}
            limits: {memory: 256Mi}
          securityContext:
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: code, mountPath: /code}
      containers:
        - name: wordpress
          image: docker.io/library/wordpress:6.9.4-php8.4-apache
          args: [apache2-foreground]
          env:
            - {name: WORDPRESS_DB_HOST, value: wordpress-shared-database}
            - {name: WORDPRESS_DB_NAME, value: wordpress}
            - {name: WORDPRESS_DB_USER, value: wordpress}
            - name: WORDPRESS_DB_PASSWORD
              valueFrom:
                secretKeyRef: {name: wordpress-shared, key: password}
            # The replicas need the same keys for their cookies. With this phrase, WordPress keeps keys in its database.
            - {name: WORDPRESS_AUTH_KEY, value: &database put your unique phrase here}
            - {name: WORDPRESS_AUTH_SALT, value: *database}
            - {name: WORDPRESS_SECURE_AUTH_KEY, value: *database}
            - {name: WORDPRESS_SECURE_AUTH_SALT, value: *database}
            - {name: WORDPRESS_LOGGED_IN_KEY, value: *database}
            - {name: WORDPRESS_LOGGED_IN_SALT, value: *database}
            - {name: WORDPRESS_NONCE_KEY, value: *database}
            - {name: WORDPRESS_NONCE_SALT, value: *database}
            - {name: WORDPRESS_CONFIG_EXTRA, value: "define('DISALLOW_FILE_MODS', true);"}
          # This file is not on the share, so a replica stays ready while the NFS server moves.
          readinessProbe:
            httpGet: {path: /wp-includes/images/blank.gif, port: 80}
            periodSeconds: 2
            timeoutSeconds: 5
          resources:
            requests: {cpu: 50m, memory: 128Mi}
            limits: {memory: 1Gi}
          securityContext:
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: code, mountPath: /var/www/html}
            - {name: uploads, mountPath: /var/www/html/wp-content/uploads}
      volumes:
        - {name: code, emptyDir: {}}
        - {name: uploads, persistentVolumeClaim: {claimName: wordpress-shared}}
---
apiVersion: v1
kind: Service
metadata:
  name: wordpress-shared-database
spec:
  selector: {app.kubernetes.io/name: wordpress-shared-database}
  ports:
    - {name: mysql, port: 3306}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: wordpress-shared-database
spec:
  serviceName: wordpress-shared-database
  replicas: 1
  selector:
    matchLabels: {app.kubernetes.io/name: wordpress-shared-database}
  template:
    metadata:
      labels: {app.kubernetes.io/name: wordpress-shared-database}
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
        # mariadb.yaml explains these settings.
        - name: mariadb
          image: docker.io/library/mariadb:11.8.8-noble
          args: [mariadbd, --datadir=/var/lib/mysql/data, --innodb-flush-log-at-trx-commit=1, --sync-binlog=1]
          env:
            - {name: MARIADB_DATABASE, value: wordpress}
            - {name: MARIADB_USER, value: wordpress}
            - name: MARIADB_PASSWORD
              valueFrom:
                secretKeyRef: {name: wordpress-shared, key: password}
            - {name: MARIADB_ROOT_HOST, value: localhost}
            - name: MARIADB_ROOT_PASSWORD
              valueFrom:
                secretKeyRef: {name: wordpress-shared, key: root-password}
          startupProbe:
            exec:
              command: [sh, -c, 'MYSQL_PWD=$MARIADB_PASSWORD mariadb -h 127.0.0.1 -u "$MARIADB_USER" -e "DO 1" && sync -f /var/lib/mysql']
            periodSeconds: 2
            timeoutSeconds: 30
            failureThreshold: 900
          resources:
            requests: {cpu: 50m, memory: 256Mi}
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
