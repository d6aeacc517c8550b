# ZooKeeper, one server, at zookeeper:2181.
#   kubectl apply -f zookeeper.yaml
apiVersion: v1
kind: Service
metadata:
  name: zookeeper
spec:
  selector: {app.kubernetes.io/name: zookeeper}
  ports:
    - {name: client, port: 2181}
---
# It asks for no password, so only pods of its namespace may reach it.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: zookeeper
spec:
  podSelector:
    matchLabels: {app.kubernetes.io/name: zookeeper}
  ingress:
    - from:
        - podSelector: {}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: zookeeper
data:
  zoo.cfg: |
    clientPort=2181
    tickTime=2000
    # This keeps both the snapshots and the log on the volume. The image's defaults put the log
    # elsewhere.
    dataDir=/data
    forceSync=yes
    autopurge.purgeInterval=1
    admin.enableServer=false
    4lw.commands.whitelist=srvr
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: zookeeper
spec:
  serviceName: zookeeper
  replicas: 1
  selector:
    matchLabels: {app.kubernetes.io/name: zookeeper}
  template:
    metadata:
      labels: {app.kubernetes.io/name: zookeeper}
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
        - name: zookeeper
          image: docker.io/library/zookeeper:3.9.5-jre-17
          command: [zkServer.sh, start-foreground]
          env:
            - {name: ZK_SERVER_HEAP, value: "512"}
          # ZooKeeper does not flush its first snapshot but cannot restart without it, so the probe
          # runs sync.
          startupProbe:
            exec:
              command: [bash, -c, 'exec 3<>/dev/tcp/127.0.0.1/2181 && echo srvr >&3 && grep -q Mode <&3 && sync -f /data']
            periodSeconds: 2
            timeoutSeconds: 30
            failureThreshold: 900
          readinessProbe:
            exec:
              command: [bash, -c, 'exec 3<>/dev/tcp/127.0.0.1/2181 && echo srvr >&3 && grep -q Mode <&3']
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
            - {name: config, mountPath: /conf/zoo.cfg, subPath: zoo.cfg}
      volumes:
        - name: config
          configMap: {name: zookeeper}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        storageClassName: holdfast
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 2Gi}
