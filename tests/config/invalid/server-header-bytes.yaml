# line 4: must be from 1KiB to 128KiB
proxy:
  http:
    max_header_bytes: 100
