unix:///run/weft/weft-docker.sock
