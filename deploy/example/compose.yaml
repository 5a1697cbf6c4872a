# An application on two hosts; docs/docker.md shows how to run it. Each host starts some of the services.
name: shop

services:
  proxy:
    image: nginx
    restart: unless-stopped
    ports: ["8080:80"]
    volumes: ["./nginx.conf:/etc/nginx/nginx.conf:ro"]

  web:
    image: busybox
    restart: unless-stopped
    command: httpd -f -p 8080 -h /www
    stop_signal: SIGKILL
    volumes: ["./www:/www:ro"]
    deploy:
      replicas: 2

  db:
    image: redis
    restart: unless-stopped

networks:
  default:
    driver: weft
    ipam:
      driver: weft
