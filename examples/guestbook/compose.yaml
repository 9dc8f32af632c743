# A guest book: two replicas of a web server, and PostgreSQL.
services:
  web:
    image: example/python-postgres:1
    command: python3 /guestbook.py
    volumes:
      - ./guestbook.py:/guestbook.py:ro
    environment:
      PGHOST: db
      PGUSER: postgres
      PGCONNECT_TIMEOUT: "5"
      PGPASSWORD: &password ${DB_PASSWORD:-change-me}
    ports:
      - { published: 8081, target: 8080, app_protocol: http }
    depends_on:
      db:
        condition: service_healthy
    restart: unless-stopped
    healthcheck:
      test: wget -q -O /dev/null http://127.0.0.1:8080/
      interval: 5s
      start_period: 2m
    deploy:
      replicas: 2

  db:
    image: example/postgres:1
    environment:
      POSTGRES_PASSWORD: *password
    volumes:
      - data:/var/lib/postgresql/data
    restart: unless-stopped
    healthcheck:
      test: pg_isready -h 127.0.0.1
      interval: 5s
      start_period: 2m

volumes:
  data:
