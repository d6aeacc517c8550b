apiVersion: v2
name: holdfast
description: Replicated block volumes that follow their pods
type: application
version: 0.9.0
appVersion: "0.9.0"
kubeVersion: ">=1.30.0-0"
