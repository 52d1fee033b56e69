# A three-member cluster on one machine, for evaluation or development. Load the image first; see the manual's page on
# containers. Clients on the host reach the members at 127.0.0.1:2379, 127.0.0.1:22379 and 127.0.0.1:32379.
# There is neither TLS nor authentication, so the ports are published to this machine only.
name: etchd

x-member: &member
  image: localhost/etchd
  pull_policy: never
  restart: unless-stopped
  security_opt: ["seccomp=seccomp.json"]
  # The read needs a quorum, and succeeds whether the key exists or not. With authentication, add --user.
  healthcheck:
    test: ["CMD", "/usr/local/bin/etchd", "get", "health", "--endpoints=127.0.0.1:2379", "--consistency=l"]
    interval: 5s
    timeout: 10s
    retries: 3
    start_period: 60s

services:
  node1:
    <<: *member
    command:
      - /usr/local/bin/etchd
      - --name=node1
      - --data-dir=/var/lib/etcd
      - --listen-client-urls=http://0.0.0.0:2379
      - --advertise-client-urls=http://127.0.0.1:2379
      - --listen-peer-urls=http://0.0.0.0:2380
      - --initial-advertise-peer-urls=http://node1:2380
      - --initial-cluster=node1=http://node1:2380,node2=http://node2:2380,node3=http://node3:2380
    ports: ["127.0.0.1:2379:2379"]
    volumes: ["node1:/var/lib/etcd"]
  node2:
    <<: *member
    command:
      - /usr/local/bin/etchd
      - --name=node2
      - --data-dir=/var/lib/etcd
      - --listen-client-urls=http://0.0.0.0:2379
      - --advertise-client-urls=http://127.0.0.1:22379
      - --listen-peer-urls=http://0.0.0.0:2380
      - --initial-advertise-peer-urls=http://node2:2380
      - --initial-cluster=node1=http://node1:2380,node2=http://node2:2380,node3=http://node3:2380
    ports: ["127.0.0.1:22379:2379"]
    volumes: ["node2:/var/lib/etcd"]
  node3:
    <<: *member
    command:
      - /usr/local/bin/etchd
      - --name=node3
      - --data-dir=/var/lib/etcd
      - --listen-client-urls=http://0.0.0.0:2379
      - --advertise-client-urls=http://127.0.0.1:32379
      - --listen-peer-urls=http://0.0.0.0:2380
      - --initial-advertise-peer-urls=http://node3:2380
      - --initial-cluster=node1=http://node1:2380,node2=http://node2:2380,node3=http://node3:2380
    ports: ["127.0.0.1:32379:2379"]
    volumes: ["node3:/var/lib/etcd"]

volumes:
  node1:
  node2:
  node3:
