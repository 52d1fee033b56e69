apiVersion: v2
name: etchd
description: One, three or five members of etchd, a drop-in replacement for etcd
# Both are the version in Cargo.toml.
version: 0.5.0
appVersion: 0.5.0
