# Redis at redis:6379.
#   kubectl create secret generic redis --from-literal=password="$(openssl rand -hex 16)"
#   kubectl apply -f redis.yaml
apiVersion: v1
kind: Service
metadata:
  name: redis
spec:
  selector: {app.kubernetes.io/name: redis}
  ports:
    - {name: redis, port: 6379}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: redis
spec:
  serviceName: redis
  replicas: 1
  selector:
    matchLabels: {app.kubernetes.io/name: redis}
  template:
    metadata:
      labels: {app.kubernetes.io/name: redis}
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
        - name: redis
          image: docker.io/library/redis:8.2.9-bookworm
          # After a power cut, ext4 can show zero bytes in place of an append that was not flushed, and Redis refuses
          # such a log. Each complete command ends with a newline, so this removes no acknowledged write.
          command:
            - sh
            - -ec
            - |
              for log in /data/appendonlydir/*.incr.aof; do
                test -e "$log" || continue
                zeros=$(tail -c 64K "$log" | od -An -v -tu1 -w1 | tac | sed '/[1-9]/Q' | wc -l)
                truncate --size "-$zeros" "$log"
              done
              exec redis-server "$@"
            - sh
          args:
            - --dir
            - /data
            # Each write is flushed before it is answered. With the default, everysec, a power cut loses writes.
            - --appendonly
            - "yes"
            - --appendfsync
            - always
            # This is half of the container's memory limit, because rewriting the log forks the
            # server.
            - --maxmemory
            - 256mb
            - --requirepass
            - $(REDISCLI_AUTH)
          env:
            - name: REDISCLI_AUTH
              valueFrom:
                secretKeyRef: {name: redis, key: password}
          # While it loads its log, Redis answers with an error, and redis-cli succeeds all the same.
          startupProbe:
            exec:
              command: [sh, -c, 'redis-cli ping | grep -q PONG']
            periodSeconds: 2
            timeoutSeconds: 30
            failureThreshold: 900
          readinessProbe:
            exec:
              command: [sh, -c, 'redis-cli ping | grep -q PONG']
            periodSeconds: 5
            timeoutSeconds: 5
          resources:
            requests: {cpu: 100m, memory: 128Mi}
            limits: {memory: 512Mi}
          securityContext:
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /data}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        storageClassName: holdfast
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 2Gi}
