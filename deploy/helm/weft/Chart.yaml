apiVersion: v2
name: weft
description: Weft, an encrypted mesh overlay network for containers
type: application
version: 0.5.0
appVersion: 0.5.0
