apiVersion: v2
name: quorate
description: A Quorate cluster, with TLS, users, backups and monitoring
type: application
version: 0.2.0
