# A cluster of three nodes on one machine. docs/operate/containers.md shows how to start it.
#
# For three machines, run one of these services on each, with `network_mode: host` and the addresses of the machines in
# --peers. Add --workers=auto there. The ports 7400 and 7500 of a container lead to all its workers.
# The image's health check and the backups use their admin ports, 64400 and 64500, which need not be published.
#
# Clients connect in clear text, with the password, and the ports are published only on 127.0.0.1. Before you open them
# to other machines, mount a certificate and add --tls-certificate: see docs/operate/tls.md.

name: quorate

x-node: &node
  image: quorate
  # n1 builds the image for all services.
  pull_policy: never
  command:
    - start
    - --data=/var/lib/quorate
    - --peers=n1:7601,n2:7601,n3:7601
    - --http-listen=[::]:7501
  environment:
    QUORATE_SECRET: ${QUORATE_SECRET:?set it in deploy/.env, see docs/operate/containers.md}
    QUORATE_PASSWORD: ${QUORATE_PASSWORD:?set it in deploy/.env, see docs/operate/containers.md}
    QUORATE_ALLOW_CLEAR_TEXT: "true"
    # For backups in S3. Those that deploy/.env does not set stay unset.
    AWS_ACCESS_KEY_ID:
    AWS_SECRET_ACCESS_KEY:
    AWS_REGION:
    AWS_ENDPOINT_URL:
  restart: unless-stopped
  stop_grace_period: 30s
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  ulimits:
    nofile: 65536

services:
  n1:
    <<: *node
    build:
      context: ..
      dockerfile: deploy/Containerfile
    hostname: n1
    ports: ["127.0.0.1:7401:7400", "127.0.0.1:7501:7500"]
    volumes: ["n1:/var/lib/quorate"]
  n2:
    <<: *node
    hostname: n2
    ports: ["127.0.0.1:7402:7400", "127.0.0.1:7502:7500"]
    volumes: ["n2:/var/lib/quorate"]
  n3:
    <<: *node
    hostname: n3
    ports: ["127.0.0.1:7403:7400", "127.0.0.1:7503:7500"]
    volumes: ["n3:/var/lib/quorate"]
  # Backs up to BACKUP_TO when it starts, and then daily. After a failed backup, it tries again in ten minutes.
  backup:
    <<: *node
    profiles: [backup]
    depends_on: [n1, n2, n3]
    entrypoint: [sh, -c]
    command:
      - |
        : "$${BACKUP_TO:?set it to s3://BUCKET/PREFIX in deploy/.env}"
        [ "$$BACKUP_HISTORY" != true ] || set -- --history
        while :; do
          echo "$$BACKUP_KEY" | quorate backup "$$BACKUP_TO" --keep "$$BACKUP_KEEP" "$$@" \
            $${BACKUP_KEY:+--key-file=/dev/stdin}
          case $$? in 0 | 5 | 8 | 9) sleep 86400 ;; *) sleep 600 ;; esac
        done
    environment:
      QUORATE_NODE: n1:7400,n2:7400,n3:7400
      QUORATE_PASSWORD: ${QUORATE_PASSWORD:?set it in deploy/.env, see docs/operate/containers.md}
      BACKUP_TO: ${BACKUP_TO:-}
      BACKUP_KEEP: ${BACKUP_KEEP:-7}
      # To encrypt the backups: the 64 digits of a key.
      BACKUP_KEY: ${BACKUP_KEY:-}
      # With `true`, the nodes also archive their changes, so that any second can be restored.
      BACKUP_HISTORY: ${BACKUP_HISTORY:-false}
    init: true
    healthcheck: {disable: true}

volumes:
  n1:
  n2:
  n3:
