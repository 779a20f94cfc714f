# Three hosts that form their cluster by themselves. docs/cluster.md has the commands that build the
# image and create the files in secrets/.
name: ringway

x-host: &host
  image: ringway
  pull_policy: never
  command:
    - serve
    - --data=/data
    - --listen=0.0.0.0:7311
    # The addresses of shards would mean nothing outside of Compose's network.
    - --shards=1
    # The hosts share their CPUs with each other and with the clients.
    - --spin=0s
    - --pin-shards=false
    - --cluster-listen=0.0.0.0:7310
    - --cluster-hosts=ringway-1,ringway-2,ringway-3
    - --cluster-secret-file=/run/secrets/cluster.secret
    - --token-file=/run/secrets/token
    - --cert=/run/secrets/server.pem
    - --key=/run/secrets/server-key.pem
  secrets: [cluster.secret, token, ca.pem, server.pem, server-key.pem]
  restart: unless-stopped
  read_only: true
  cap_drop: [ALL]
  # The default profile forbids io_uring, so the hosts use epoll. For io_uring, add
  # "seccomp=./seccomp.json".
  security_opt: ["no-new-privileges=true"]
  ulimits:
    nofile: 65536
  # It fails while there is no majority, so no host may depend on the health of another.
  healthcheck:
    test:
      - CMD
      - /ringway
      - cluster
      - ls
      - --address=ringways://localhost
      - --ca=/run/secrets/ca.pem
      - --token-file=/run/secrets/token
    interval: 10s
    timeout: 10s
    start_period: 30s

services:
  ringway-1:
    <<: *host
    environment: { RINGWAY_ADVERTISE: ringway-1 }
    volumes: ["ringway-1:/data", "backup-1:/backup"]
    ports: ["127.0.0.1:7311:7311"]
  ringway-2:
    <<: *host
    environment: { RINGWAY_ADVERTISE: ringway-2 }
    volumes: ["ringway-2:/data", "backup-2:/backup"]
    ports: ["127.0.0.1:7312:7311"]
  ringway-3:
    <<: *host
    environment: { RINGWAY_ADVERTISE: ringway-3 }
    volumes: ["ringway-3:/data", "backup-3:/backup"]
    ports: ["127.0.0.1:7313:7311"]

volumes:
  ringway-1:
  ringway-2:
  ringway-3:
  # Room for the copy that `ringway data backup` makes.
  backup-1:
  backup-2:
  backup-3:

secrets:
  cluster.secret: { file: ./secrets/cluster.secret }
  token: { file: ./secrets/token }
  ca.pem: { file: ./secrets/ca.pem }
  server.pem: { file: ./secrets/server.pem }
  server-key.pem: { file: ./secrets/server-key.pem }
