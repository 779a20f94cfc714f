package wire

import (
	"hash/fnv"
	"strings"
)

// Version is the version of the protocol that the client speaks.
const Version = 5

// The least limits with which the client can work, and the largest frame that it accepts.
const (
	frameBytesMin   = 256 << 10
	frameBytesMax   = 64 << 20
	inFlightMin     = 8
	payloadBytesMax = 64 << 10
)

// Greeting is the reply to the first request of a connection.
type Greeting struct {
	Shard         int
	FrameBytesMax int
	InFlightMax   int
	WaitBytesMax  uint32
	HeartbeatMS   uint32
	// Shards has the address of each shard, or an empty text.
	Shards []string
	// Partitions has the shard of each partition. Invariant: it is not empty, and each entry is an
	// index of Shards.
	Partitions []uint8
	// Cluster and CreatedMS are 0 for a single server.
	Cluster   uint64
	CreatedMS uint64
	Hosts     []string
}

// GreetingBody returns the body of the first request.
func GreetingBody(token string) []byte {
	return Body("RWAY").U16(Version).U16(Version).U16(uint16(len(token))).U16(0).Text(token)
}

// ParseGreeting decodes the reply to the first request.
func ParseGreeting(body []byte) (*Greeting, error) {
	r := NewReader(body)
	version := r.U16()
	g := &Greeting{Shard: int(r.U16()), FrameBytesMax: int(r.U32())}
	payloadBytes, _ := r.U32(), r.U32()
	g.InFlightMax, g.WaitBytesMax, g.HeartbeatMS = int(r.U32()), r.U32(), r.U32()
	shards, _ := r.U16(), r.U16()
	for range r.Count(uint32(shards), 1) {
		g.Shards = append(g.Shards, r.Text())
	}
	partitions, _ := r.U16(), r.U16()
	g.Partitions = r.Bytes(int(partitions))
	g.Cluster, g.CreatedMS = r.U64(), r.U64()
	for range r.U8() {
		g.Hosts = append(g.Hosts, r.Text())
	}
	valid := r.Err() == nil && version == Version && len(g.Partitions) > 0 &&
		g.FrameBytesMax >= frameBytesMin && g.FrameBytesMax <= frameBytesMax &&
		g.InFlightMax >= inFlightMin && payloadBytes >= payloadBytesMax
	for _, shard := range g.Partitions {
		valid = valid && int(shard) < len(g.Shards)
	}
	if !valid {
		return nil, ErrMalformed
	}
	return g, nil
}

// ShardOf returns the shard of a partition. Numbers beyond the last partition count round.
func (g *Greeting) ShardOf(partition uint64) int {
	return int(g.Partitions[partition%uint64(len(g.Partitions))])
}

// PartitionOf returns the partition in the id of a queue, a lease, a subscription or a blob.
func PartitionOf(id uint64) uint64 { return id >> 24 & 0xff }

// HashOf returns the number that, modulo the number of partitions, is the partition of a name.
func HashOf(name string) uint64 {
	for len(name) > len(".dead") && strings.HasSuffix(name, ".dead") {
		name = strings.TrimSuffix(name, ".dead")
	}
	return folded([]byte(name))
}

// PartOf returns the part of a spread queue that stores the batches of a producer.
func PartOf(producer, parts uint64) uint64 { return folded(Body(nil).U64(producer)) % parts }

func folded(bytes []byte) uint64 {
	hash := fnv.New64a()
	hash.Write(bytes)
	return hash.Sum64() ^ hash.Sum64()>>32
}
