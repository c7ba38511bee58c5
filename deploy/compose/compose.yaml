# Three servers of the key-value store on one machine. docs/operate/deployment.md has the steps for the first start.
name: oarlock

x-server: &server
  build:
    context: ../..
    dockerfile: deploy/container/Containerfile
  # Each service's command adds the server's id.
  entrypoint:
    - oarlock
    - node
    - --cluster=compose
    - --members=1@oarlock-1:4501,2@oarlock-2:4501,3@oarlock-3:4501
    - --data=/data/server
    - --listen=0.0.0.0:4501
  # The file has OARLOCK_SECRET. A substitution would prefer the shell's variable, which may be a client's token.
  env_file: .env
  environment:
    OARLOCK_CONFIG: /data/server/cluster.toml # for `docker compose exec oarlock-1 oarlock status`
  restart: unless-stopped
  stop_grace_period: 15s # longer than timing.close_timeout

x-health: &health
  interval: 10s
  timeout: 10s
  start_period: 1m

services:
  oarlock-1:
    <<: *server
    command: ["1"]
    volumes: ["data-1:/data"]
    healthcheck:
      <<: *health
      test: [CMD, oarlock, member, wait, "1", --timeout=5s]
  oarlock-2:
    <<: *server
    command: ["2"]
    volumes: ["data-2:/data"]
    healthcheck:
      <<: *health
      test: [CMD, oarlock, member, wait, "2", --timeout=5s]
  oarlock-3:
    <<: *server
    command: ["3"]
    volumes: ["data-3:/data"]
    healthcheck:
      <<: *health
      test: [CMD, oarlock, member, wait, "3", --timeout=5s]

volumes:
  data-1:
  data-2:
  data-3:
