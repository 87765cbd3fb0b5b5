apiVersion: v2
name: roost
description: A strongly consistent service registry that forms, heals and scales its own cluster
type: application
version: 0.2.0
# Earlier StatefulSet controllers do not recreate the deleted claim of a pending pod.
kubeVersion: ">=1.27.0-0"
