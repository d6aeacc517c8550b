# Kafka, one broker that is its own controller, at kafka:9092.
#   kubectl apply -f kafka.yaml
apiVersion: v1
kind: Service
metadata:
  name: kafka
spec:
  selector: {app.kubernetes.io/name: kafka}
  ports:
    - {name: kafka, port: 9092}
---
# It asks for no password, so only pods of its namespace may reach it.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: kafka
spec:
  podSelector:
    matchLabels: {app.kubernetes.io/name: kafka}
  ingress:
    - from:
        - podSelector: {}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: kafka
data:
  server.properties: |
    process.roles=broker,controller
    node.id=1
    listeners=PLAINTEXT://:9092,CONTROLLER://127.0.0.1:9093
    controller.listener.names=CONTROLLER
    controller.quorum.voters=1@127.0.0.1:9093
    # In the volume's root, Kafka would mistake lost+found for a broken partition and stop.
    log.dirs=/var/lib/kafka/data/log
    # By default Kafka answers before it flushes, and relies on other brokers. There are none.
    log.flush.interval.messages=1
    # After a crash, the broker cannot register until its previous session has expired, which takes 9 s by default.
    broker.session.timeout.ms=2000
    broker.heartbeat.interval.ms=500
    offsets.topic.replication.factor=1
    transaction.state.log.replication.factor=1
    transaction.state.log.min.isr=1
    share.coordinator.state.topic.replication.factor=1
    share.coordinator.state.topic.min.isr=1
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: kafka
spec:
  serviceName: kafka
  replicas: 1
  selector:
    matchLabels: {app.kubernetes.io/name: kafka}
  template:
    metadata:
      labels: {app.kubernetes.io/name: kafka}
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
        - name: kafka
          image: docker.io/apache/kafka:4.1.2
          command:
            - bash
            - -ec
            - |
              PATH=/opt/kafka/bin:$PATH
              data=/var/lib/kafka/data
              # Kafka does not flush the bootstrap.checkpoint that it formats, and never starts with an empty one.
              if [ ! -e $data/log ]; then
                rm -rf $data/new
                sed "s|^log.dirs=.*|log.dirs=$data/new|" /config/server.properties >/tmp/format.properties
                kafka-storage.sh format --config /tmp/format.properties --cluster-id "$(kafka-storage.sh random-uuid)"
                sync -f $data
                mv $data/new $data/log
                sync -f $data
              fi
              exec kafka-server-start.sh /config/server.properties \
                --override "advertised.listeners=PLAINTEXT://kafka.$NAMESPACE.svc:9092"
          env:
            - {name: KAFKA_HEAP_OPTS, value: -Xmx512m}
            - {name: LOG_DIR, value: /tmp/logs}
            - name: NAMESPACE
              valueFrom:
                fieldRef: {fieldPath: metadata.namespace}
          startupProbe:
            tcpSocket: {port: 9092}
            periodSeconds: 1
            timeoutSeconds: 30
            failureThreshold: 1800
          readinessProbe:
            tcpSocket: {port: 9092}
            periodSeconds: 5
            timeoutSeconds: 5
          resources:
            requests: {cpu: 100m, memory: 512Mi}
            limits: {memory: 1536Mi}
          securityContext:
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /var/lib/kafka/data}
            - {name: config, mountPath: /config}
      volumes:
        - name: config
          configMap: {name: kafka}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        storageClassName: holdfast
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 2Gi}
