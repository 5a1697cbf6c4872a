# Only the service web may connect to the database.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: db
  namespace: shop
spec:
  podSelector:
    matchLabels:
      com.docker.compose.service: db
  ingress:
  - from:
    - podSelector:
        matchLabels:
          com.docker.compose.service: web
    ports:
    - port: 6379
