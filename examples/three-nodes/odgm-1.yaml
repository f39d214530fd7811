# Node 1 of a three-node cluster on one machine.
node:
  name: odgm-1
  data_dir: ./odgm-data-1
cluster:
  listen: [tcp/127.0.0.1:7458]
  peers: [tcp/127.0.0.1:7448, tcp/127.0.0.1:7468]
  expected_nodes: 3
  bootstrap: odgm-0
zenoh:
  listen: [tcp/127.0.0.1:7457]
http:
  listen: 127.0.0.1:8091
collections:
  - { name: default, partitions: 4, replicas: 3, replication: raft }
