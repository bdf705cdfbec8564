# Chart values that turn on backups, TLS and notices for every namespace.
# docs/howto/production.md lists the Secrets that they need.
brokerDefaults:
  backup:
    # Each namespace's name is appended to the URL. Give each cluster its own URL.
    s3: {url: "s3://example-backups/production", region: eu-west-1}
    # Avoid the minutes when your schedules fire, because a restore repeats the runs that were unfinished.
    schedule: "53 * * * *"
    keep: 48
    # This is the default, except for a Broker that is still on the image of an earlier release.
    restoreFrom: auto
  # Clients must reconnect with TLS, so switch the Brokers of a running installation one at a time first.
  tls: {autoCertificate: true}
notices:
  secretName: chat
  clusterName: production
