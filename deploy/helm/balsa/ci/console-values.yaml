# Runs the console with a certificate from cert-manager.
tls:
  enabled: true
  clientCertAuth: true
  certManager: {enabled: true, issuerRef: {name: clients}}
networkPolicy: {clientsFrom: [{podSelector: {matchLabels: {app: shop}}}]}
console: {enabled: true, allowWrites: true}
