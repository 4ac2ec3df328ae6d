apiVersion: v2
name: kvorum
description: A cluster of Kvorum, the etcd v3 system in Rust
version: 0.5.0
# The tag of the image. Flux changes only `version`, to which it appends a commit.
appVersion: 0.5.0
kubeVersion: ">=1.25.0-0"
