version: 2
updates:
  # An update in /plugins also needs `make plugins`.
  - package-ecosystem: cargo
    directories: [/, /plugins]
    schedule: {interval: weekly}
    groups:
      compatible:
        update-types: [minor, patch]
  - package-ecosystem: github-actions
    directories: [/, /.github/actions/setup]
    schedule: {interval: monthly}
  - package-ecosystem: gomod
    directory: /plugins/sdk-go
    schedule: {interval: monthly}
  - package-ecosystem: pip
    directory: /sdk/python
    schedule: {interval: monthly}
