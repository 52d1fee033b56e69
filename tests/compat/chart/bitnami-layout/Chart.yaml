apiVersion: v2
name: etcd
description: A fixture for adoption.py. It runs plain etcd with the names, labels, paths and user of Bitnami's chart
version: 1.0.0
