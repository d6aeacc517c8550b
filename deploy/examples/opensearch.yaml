# OpenSearch as a log store, one node, at http://opensearch:9200.
# It acknowledges a document after flushing its translog, unless the index sets index.translog.durability to async.
# In a bulk request, only the items whose own status is 200 or 201 are acknowledged.
#   kubectl apply -f opensearch.yaml
apiVersion: v1
kind: Service
metadata:
  name: opensearch
spec:
  selector: {app.kubernetes.io/name: opensearch}
  ports:
    - {name: http, port: 9200}
---
# It asks for no password, so only pods of its namespace may reach it.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: opensearch
spec:
  podSelector:
    matchLabels: {app.kubernetes.io/name: opensearch}
  ingress:
    - from:
        - podSelector: {}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: opensearch
spec:
  serviceName: opensearch
  replicas: 1
  selector:
    matchLabels: {app.kubernetes.io/name: opensearch}
  template:
    metadata:
      labels: {app.kubernetes.io/name: opensearch}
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
        - name: opensearch
          image: docker.io/opensearchproject/opensearch:3.5.0
          args:
            - opensearch
            - -Ediscovery.type=single-node
            # Memory-mapped indexes would need a higher vm.max_map_count on the node.
            - -Enode.store.allow_mmap=false
          env:
            - {name: OPENSEARCH_JAVA_OPTS, value: -Xms512m -Xmx512m}
            - {name: DISABLE_SECURITY_PLUGIN, value: "true"}
            - {name: DISABLE_INSTALL_DEMO_CONFIG, value: "true"}
          startupProbe:
            httpGet: {path: "/_cluster/health?local=true", port: 9200}
            periodSeconds: 2
            timeoutSeconds: 30
            failureThreshold: 900
          readinessProbe:
            httpGet: {path: "/_cluster/health?local=true", port: 9200}
            periodSeconds: 5
            timeoutSeconds: 5
          resources:
            requests: {cpu: 100m, memory: 1Gi}
            limits: {memory: 2Gi}
          securityContext:
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /usr/share/opensearch/data}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        storageClassName: holdfast
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 2Gi}
