apiVersion: v2
name: holdfast
description: Replicated block volumes that follow their pods
type: application
version: 0.8.0
appVersion: "0.8.0"
kubeVersion: ">=1.30.0-0"
