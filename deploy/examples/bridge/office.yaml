# Other ports than the defaults, so that both brokers can run on one machine.
store: {storePath: office-data}
grpc: {port: 50001}
api: {port: 8081}
rest: {port: 9091}
