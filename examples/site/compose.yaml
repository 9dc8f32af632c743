# A static site. Change a page and deploy again: the new version is served once it is healthy, and no request fails.
services:
  web:
    image: example/nginx:1
    volumes:
      - ./nginx.conf:/etc/nginx/nginx.conf:ro
      - ./public:/srv/site:ro
    ports:
      - { published: 8083, target: 80, app_protocol: http }
    restart: unless-stopped
    healthcheck:
      test: wget -q -O /dev/null http://127.0.0.1/
      interval: 5s
    deploy:
      replicas: 2
