package main

import (
	"fmt"
	"math/rand/v2"
)

// generator makes the same bodies in every run.
type generator struct {
	*rand.Rand
	source *rand.ChaCha8
	orders int64
}

func newGenerator() *generator {
	source := rand.NewChaCha8([32]byte{})
	return &generator{Rand: rand.New(source), source: source}
}

func (g *generator) choose(words ...string) string {
	return words[g.IntN(len(words))]
}

// order returns about 400 bytes of JSON, with a random UUID.
func (g *generator) order() []byte {
	g.orders++
	id := g.random(16)

	text := fmt.Appendf(nil, `{"id": "%x-%x-%x-%x-%x", "time": %d, "type": "order.%s", `,
		id[:4], id[4:6], id[6:8], id[8:10], id[10:], 1_790_000_000_000+g.orders*7, g.choose("created", "paid", "shipped"))
	text = append(text, `"service": "checkout", "environment": "production", `...)
	text = fmt.Appendf(text, `"customer": {"id": %d, "country": "%s", "tier": "%s"}, "items": [`,
		g.IntN(100_000), g.choose("DE", "US", "JP", "BR"), g.choose("free", "plus"))

	for index := range 1 + g.IntN(4) {
		if index > 0 {
			text = append(text, ", "...)
		}
		text = fmt.Appendf(text, `{"sku": "SKU-%05d", "quantity": %d, "price": %d.99, "currency": "EUR"}`,
			g.IntN(500), 1+g.IntN(3), g.IntN(100))
	}
	return append(text, "]}"...)
}

// compressible returns orders, cut off at the size.
func (g *generator) compressible(size int) (body []byte) {
	for len(body) < size {
		body = append(body, g.order()...)
	}
	return body[:size]
}

func (g *generator) random(size int) []byte {
	body := make([]byte, size)
	g.source.Read(body)
	return body
}
