# What proto/ is held to. From here: ui/node_modules/.bin/buf lint · … breaking --against proto/released.binpb
# A deliberate change is released by `ui/node_modules/.bin/buf build -o proto/released.binpb`, with its row in proto/FORMATS.md.
version: v2
modules:
  - path: proto
lint:
  use:
    - STANDARD
breaking:
  # The wire, because the log keeps every event for ever, and the JSON names, because the REST API is built on them.
  use:
    - WIRE_JSON
