apiVersion: v2
name: etchd
description: A cluster of one, three or five etchd members, as a drop-in replacement for etcd
# Both are the version in Cargo.toml.
version: 0.8.0-dev
appVersion: 0.8.0-dev
