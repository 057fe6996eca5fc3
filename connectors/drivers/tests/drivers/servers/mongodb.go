// A MongoDB server for tests: FerretDB over SQLite (or PostgreSQL).
package main

import (
	"context"
	"flag"
	"log"
	"log/slog"
	"os"
	"os/signal"
	"syscall"

	"github.com/FerretDB/FerretDB/ferretdb"
)

func main() {
	var c ferretdb.Config
	flag.StringVar(&c.Listener.TCP, "listen", "127.0.0.1:27017", "address")
	flag.StringVar(&c.Listener.TLS, "tls", "", "address for TLS")
	flag.StringVar(&c.Listener.TLSCertFile, "cert", "", "certificate file")
	flag.StringVar(&c.Listener.TLSKeyFile, "key", "", "key file")
	flag.StringVar(&c.SQLiteURL, "sqlite", "", "folder, as file:DIR/")
	flag.StringVar(&c.PostgreSQLURL, "postgres", "", "postgres://…")
	flag.Parse()
	c.Handler = "sqlite"
	if c.PostgreSQLURL != "" {
		c.Handler = "postgresql"
	}
	c.Logger = slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: slog.LevelWarn}))
	f, err := ferretdb.New(&c)
	if err != nil {
		log.Fatal(err)
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	f.Run(ctx)
}
