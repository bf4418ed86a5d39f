# line 3: is not a valid public URL; expected a value like https://*.example.com
proxy:
  public_url: "*.example.com"
