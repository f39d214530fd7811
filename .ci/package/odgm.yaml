# The configuration of the odgm service. `odgm config show` prints every key.
# After a change: sudo -u odgm odgm config check --config /etc/odgm/odgm.yaml && sudo systemctl restart odgm

node:
  # The service does not start without this key.
  data_dir: /var/lib/odgm

zenoh:
  # Only programs on this machine can connect. Configure `access` before you listen on another address.
  listen: [tcp/127.0.0.1:7447]

http:
  listen: 127.0.0.1:8090

# The node creates these, and applies later edits while it runs.
collections:
  - name: default
