# Node 0 of a three-node cluster on one machine.
node:
  name: odgm-0
  data_dir: ./odgm-data-0
cluster:
  listen: [tcp/127.0.0.1:7448]
  peers: [tcp/127.0.0.1:7458, tcp/127.0.0.1:7468]
  expected_nodes: 3
  bootstrap: odgm-0
zenoh:
  listen: [tcp/127.0.0.1:7447]
http:
  listen: 127.0.0.1:8090
collections:
  - { name: default, partitions: 4, replicas: 3, replication: raft }
