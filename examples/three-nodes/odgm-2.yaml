# Node 2 of a three-node cluster on one machine.
node:
  name: odgm-2
  data_dir: ./odgm-data-2
cluster:
  listen: [tcp/127.0.0.1:7468]
  peers: [tcp/127.0.0.1:7448, tcp/127.0.0.1:7458]
  expected_nodes: 3
  bootstrap: odgm-0
zenoh:
  listen: [tcp/127.0.0.1:7467]
http:
  listen: 127.0.0.1:8092
collections:
  - { name: default, partitions: 4, replicas: 3, replication: raft }
