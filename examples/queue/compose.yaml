# A job queue: a web server that accepts numbers, workers that find their prime factors, and Redis.
# More workers: hypercore scale queue/worker=8
services:
  web:
    image: example/python-redis:1
    command: python3 /factors.py web
    volumes: [./factors.py:/factors.py:ro]
    ports: ["8082:8080"]
    depends_on: [redis]
    restart: unless-stopped
    healthcheck:
      test: wget -q -O /dev/null http://127.0.0.1:8080/
      interval: 5s

  worker:
    image: example/python-redis:1
    command: python3 /factors.py worker
    volumes: [./factors.py:/factors.py:ro]
    depends_on: [redis]
    restart: unless-stopped
    deploy:
      replicas: 2

  redis:
    image: example/redis:1
    command: redis-server --dir /data --appendonly yes --protected-mode no
    volumes: [jobs:/data]
    restart: unless-stopped
    healthcheck:
      test: redis-cli ping
      interval: 5s

volumes:
  jobs:
