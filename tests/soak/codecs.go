package main

import (
	"bytes"
	"sync/atomic"

	"github.com/twmb/franz-go/pkg/kgo"

	"kubemq-tests/soak/harness"
)

// From this size on, the broker stores a batch whole.
const wholeBatchBytes = 2 * harness.KiB

// batchVariety makes a producer use each codec in turn, and pads most records so that their batches are stored whole.
type batchVariety struct {
	compressors []kgo.Compressor
	batches     atomic.Int64
	records     atomic.Int64
}

func variedBatches() []kgo.Opt {
	variety := new(batchVariety)
	for _, codec := range []kgo.CompressionCodec{kgo.GzipCompression(), kgo.SnappyCompression(), kgo.Lz4Compression(), kgo.ZstdCompression()} {
		variety.compressors = append(variety.compressors, harness.Must(kgo.DefaultCompressor(codec)))
	}
	return []kgo.Opt{kgo.WithCompressor(variety), kgo.WithHooks(variety)}
}

func (v *batchVariety) Compress(output *bytes.Buffer, records []byte, flags ...kgo.CompressFlag) ([]byte, kgo.CompressionCodecType) {
	turn := int(v.batches.Add(1)) % (len(v.compressors) + 1)
	if turn == len(v.compressors) {
		return records, kgo.CodecNone
	}
	return v.compressors[turn].Compress(output, records, flags...)
}

func (v *batchVariety) OnProduceRecordBuffered(record *kgo.Record) {
	// The period is prime, so that every partition and every codec gets both kinds of record.
	if missing := wholeBatchBytes - len(record.Value); missing > 0 && v.records.Add(1)%7 < 4 {
		record.Headers = append(record.Headers, kgo.RecordHeader{Key: "padding", Value: bytes.Repeat([]byte("."), missing)})
	}
}
