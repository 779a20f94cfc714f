package wire

import (
	"cmp"
	"hash/fnv"
	"slices"
	"strings"
)

// Version is that of the protocol that the client speaks.
const Version = 6

// Optional is the bit in the stream of a greeting that says that the client can do without the
// connection.
const Optional = 1 << 31

// CleanGoodbye is the stream of a goodbye after which each request without a reply can be sent
// again.
const CleanGoodbye = 1

// The least limits with which the client can work, and the largest frame that it accepts.
const (
	frameBytesMin   = 256 << 10
	frameBytesMax   = 64 << 20
	inFlightMin     = 8
	payloadBytesMax = 64 << 10
)

// Greeting is the reply to the first request of a connection.
type Greeting struct {
	// Shard serves the connection. Invariant: it is an index of ShardHosts.
	Shard         int
	FrameBytesMax int
	InFlightMax   int
	WaitBytesMax  uint32
	HeartbeatMS   uint32
	// Partitions has the shard of each partition. Invariant: it is not empty, and each entry is an
	// index of ShardHosts.
	Partitions []uint8
	// Cluster and CreatedMS are 0 for a single server.
	Cluster   uint64
	CreatedMS uint64
	Hosts     []string
	Server    Server
	// DataMS is the time at which the data directory was created, or 0 without one.
	DataMS uint64
	// ShardHosts has the address of each shard's host, or an empty text.
	ShardHosts []string
}

// Server says which process answers on a connection, and by which way.
type Server struct {
	// Host has the shard, and Via has accepted the connection. Both are 0 for a single server.
	Host, Via uint64
	// Start changes when the shards of the host start again.
	Start uint64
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
		r.Text() // it has no meaning
	}
	partitions, _ := r.U16(), r.U16()
	g.Partitions = r.Bytes(int(partitions))
	g.Cluster, g.CreatedMS = r.U64(), r.U64()
	for range r.U8() {
		g.Hosts = append(g.Hosts, r.Text())
	}
	g.DataMS = r.U64()
	g.Server = Server{Host: r.U64(), Via: r.U64(), Start: r.U64()}
	r.Text() // the version of the program
	for range r.Count(uint32(shards), 1) {
		g.ShardHosts = append(g.ShardHosts, r.Text())
	}
	valid := r.Err() == nil && version == Version &&
		len(g.Partitions) > 0 && g.Shard < len(g.ShardHosts) &&
		g.FrameBytesMax >= frameBytesMin && g.FrameBytesMax <= frameBytesMax &&
		g.InFlightMax >= inFlightMin && payloadBytes >= payloadBytesMax
	for _, shard := range g.Partitions {
		valid = valid && int(shard) < len(g.ShardHosts)
	}
	if !valid {
		return nil, ErrMalformed
	}
	return g, nil
}

// Dataset identifies the queues of the server. It stays the same through a restart or a failover
// that keeps them.
func (g *Greeting) Dataset() uint64 { return cmp.Or(g.DataMS, g.Server.Start) }

// IsPassedOn returns true if the server says that a follower passes the connection on.
func (g *Greeting) IsPassedOn() bool { return g.Server.Via != g.Server.Host }

// Trusts returns true if a further connection has reached the same server or cluster.
func (g *Greeting) Trusts(further *Greeting) bool {
	return further.Cluster == g.Cluster &&
		(g.Cluster != 0 || further.Server.Start == g.Server.Start)
}

// HasShardsOf returns true if both greetings have their shards on the same hosts.
func (g *Greeting) HasShardsOf(other *Greeting) bool {
	return slices.Equal(g.ShardHosts, other.ShardHosts)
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
