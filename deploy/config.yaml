# Configuration of the systemd service. `kubemq config example` prints every key with its meaning and default.

store:
  storePath: /var/lib/kubemq

# The broker listens only on localhost. To serve other machines, turn on authentication and remove these lines. If you
# trust everyone on the network, you can instead set both addresses to "::", which means all interfaces.
grpc:
  bindAddress: 127.0.0.1
api:
  bindAddress: 127.0.0.1
