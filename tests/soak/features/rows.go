package main

// The large inputs.
const (
	batched = 100_000
	single  = 10_000
	few     = 1_000
)

// A row prepares its input, calls trial.measure once, and checks that every message has arrived.
type row struct {
	name     string
	messages int
	run      func(*trial)
}

var rows = []row{
	{"grpc-queues", batched, grpcQueues},
	{"grpc-events", batched, grpcEvents},
	{"grpc-events-store", batched, grpcEventsStore},
	{"grpc-ping", single, grpcPing},
	{"grpc-send", single, grpcSend},
	{"grpc-commands", single, grpcCommands},
	{"grpc-queries", single, grpcQueries},

	{"rest-queues", batched, restQueues},
	{"rest-ping", single, restPing},
	{"rest-send", single, restSend},
	{"rest-store-event", single, restStoreEvent},
	{"rest-queries", single, restQueries},

	{"websocket-events", batched, webSocketEvents},
	{"websocket-events-store", batched, webSocketEventsStore},
	{"websocket-workers", few, webSocketWorkers},

	{"kafka", batched, kafkaRecords},
	{"amqp", batched, amqpQueue},

	{"api-ping", single, apiPing},
	{"api-send", single, apiSend},
	{"api-import", batched, apiImport},
	{"api-browse", batched, apiBrowse},

	{"cli-send", batched, cliSend},
	{"cli-receive", batched, cliReceive},
	{"cli-receive-json", batched, cliReceiveJSON},
	{"cli-store-events", few, cliStoreEvents},
	{"cli-replay", batched, cliReplay},
	{"cli-export", batched, cliExport},
	{"cli-import", batched, cliImport},

	{"to-postgres-table", batched, toPostgresTable},
	{"to-postgres-statement", single, toPostgresStatement},
	{"from-postgres", batched, fromPostgres},
	{"to-redis", batched, toRedis},
	{"to-http", single, toHTTP},
	{"from-http", single, fromHTTP},

	{"move", batched, move},
	{"redrive", batched, redrive},
	{"schedules", few, fireSchedule},
	{"backup", batched, backup},
	{"restore", batched, restore},
	{"start", batched, start},
}
