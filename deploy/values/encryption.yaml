# A StorageClass whose volumes Holdfast encrypts. Create the Secret first: see docs/kubernetes-volumes.md.
encryption:
  secret: holdfast-keys

storageClasses:
  holdfast-encrypted:
    parameters:
      replicas: "3"
      minReplicas: auto
      local: "true"
      encryption: holdfast
