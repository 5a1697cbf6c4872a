# An application for two hosts. It also runs on one without Weft; docs/compose.md shows how to move it.
name: shop

services:
  proxy:
    image: nginx
    restart: unless-stopped
    ports: ["8080:80"]
    volumes: ["./nginx.conf:/etc/nginx/nginx.conf:ro"]
    networks: [front]
    depends_on: [web]

  web:
    image: busybox
    restart: unless-stopped
    command: httpd -f -p 8080 -h /www
    stop_signal: SIGKILL
    volumes: ["./www:/www:ro"]
    networks: [front, back]
    depends_on: [db]
    deploy:
      replicas: 2

  db:
    image: redis
    restart: unless-stopped
    networks: [back]

networks:
  front:
  back:
    internal: true
