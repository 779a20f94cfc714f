package ringway

import (
	"bufio"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	"ringway/internal/wire"
)

// errCleanEnd is the end of a connection whose requests without a reply can be sent again.
var errCleanEnd = errors.New("the server has ended the connection")

// class says which limit a request counts for. The server stops reading from a connection with too
// many unanswered requests. So those that can wait have limits of their own, and always leave room
// for acknowledgements and for a ping.
type class int

const (
	classPrompt class = iota // answered at once
	classPut                 // may wait for the disk
	classHeld                // a put that a full queue may hold
	classTake                // waits for messages
	classSleep               // has wait_ms, and does not count as in flight
	classPing
	classWithdrawal // needs no slot, since each one ends a request that has one
	classes
)

// waits returns true if a request on a shared connection can wait for other programs.
func (c class) waits() bool { return c == classTake || c == classSleep }

// request is a frame for the server, with the rules for sending it.
type request struct {
	kind  wire.Kind
	class class
	// The body is body and tail together. Both are copied when the request is sent.
	body, tail []byte
	// partition chooses the shard; see [wire.Greeting.ShardOf].
	partition uint64
	// once forbids a repeat if the server may have got the request.
	once bool
	// isDoubted is set by [Client.do] if the server may have got a copy whose reply was lost.
	isDoubted bool
	// abandoned gets a successful reply whose caller has stopped waiting. It must not block.
	abandoned func(body []byte)
	// ended is called once by [conn.roundTrip] when the server has answered or never will, even if
	// the caller has stopped waiting. It must not block, and may be nil.
	ended func()
	// last closes the sending side behind this request. The socket has to be a [halfCloser].
	last bool
	// restored requests wait for [Client.awaitRestored].
	restored bool
	// impatient requests fail with [errNoSlot] instead of waiting for a slot.
	impatient bool
}

// reply is the body of a frame, a [RefusedError] or a [lostError].
type reply struct {
	kind wire.Kind
	body []byte
	err  error
	// stream is that of the frame.
	stream uint32
}

// exchange is a request that waits for its reply.
type exchange struct {
	kind  wire.Kind
	class class
	// end is the position in the connection's output behind the request's last byte.
	end int64
	// deliver must not block. It is called once, or for a subscription until there is an error.
	deliver func(reply)
}

// conn is one greeted connection. A goroutine writes the requests of all callers, as many together
// as have arrived, and another one reads the replies.
type conn struct {
	address  string
	greeting *wire.Greeting
	socket   net.Conn // is closed directly, since closing TLS can block
	stream   net.Conn // the socket, or TLS on top of it
	input    *bufio.Reader
	slots    [classes]chan struct{}
	wake     chan struct{}
	// closed is closed when err is set.
	closed chan struct{}
	// received counts the reads that have returned bytes.
	received atomic.Uint64
	// endsWhenIdle lets [Client.watch] close the connection.
	endsWhenIdle atomic.Bool

	mu      sync.Mutex
	output  []byte
	queued  int64
	ending  bool          // the output has the last request
	room    chan struct{} // if senders wait, it is closed when the writer takes output
	pending map[uint32]exchange
	number  uint32
	err     error
}

// dial connects, and asks for a shard or [anyShard]. The caller has to run or close the connection.
func dial(ctx context.Context, config *config, address string, to target) (*conn, error) {
	ctx, cancel := context.WithTimeout(ctx, config.connectTimeout)
	defer cancel()
	settings, err := config.tlsFor(address)
	if err != nil {
		return nil, err
	}
	token, err := config.currentToken()
	if err != nil {
		return nil, err
	}
	socket, err := config.dial(ctx, "tcp", address)
	if err != nil {
		return nil, err
	}
	c := &conn{address: address, socket: socket, stream: socket, pending: map[uint32]exchange{}}
	c.wake, c.closed = make(chan struct{}, 1), make(chan struct{})
	if settings != nil {
		c.stream = tls.Client(socket, settings)
	}
	c.input = bufio.NewReaderSize(c, inputBytes)
	stop := context.AfterFunc(ctx, func() { socket.Close() })
	err = c.greet(token, to)
	if !stop() {
		err = errors.New("it has not answered in time")
	}
	if err != nil {
		socket.Close()
		return nil, fmt.Errorf("greeting %s: %w", address, err)
	}
	inFlight := min(c.greeting.InFlightMax, 1<<16)
	for class, slots := range [classes]int{
		classPrompt: inFlight/4 - 1, classPut: inFlight / 4, classHeld: inFlight / 8,
		classTake: inFlight / 8 * 3, classSleep: sleepsMax, classPing: 1,
	} {
		c.slots[class] = make(chan struct{}, slots)
	}
	return c, nil
}

func (c *conn) greet(token string, to target) error {
	body, stream := wire.GreetingBody(token), clientBits|uint32(to.shard+1)
	if to.isOptional {
		stream |= wire.Optional
	}
	frame := wire.Header{Length: uint32(len(body)), Kind: wire.Greet, Stream: stream}.Append(nil)
	if _, err := c.stream.Write(append(frame, body...)); err != nil {
		return err
	}
	_, answer, err := c.readFrame(greetingBytesMax)
	if err = errors.Join(err, answer.err); err != nil {
		return err
	}
	c.greeting, err = wire.ParseGreeting(answer.body)
	return err
}

// Read lets the buffer of input read from the connection, and notes each sign of life.
func (c *conn) Read(into []byte) (int, error) {
	n, err := c.stream.Read(into)
	if n > 0 {
		c.received.Add(1)
	}
	return n, err
}

// run writes and reads until the connection ends, and then fails the unanswered requests.
func (c *conn) run() {
	written := make(chan int64)
	go func() { written <- c.write() }()
	ended := c.read()
	c.close(ended)
	end := <-written
	if errors.Is(ended, errCleanEnd) {
		end = 0
	}
	c.mu.Lock()
	pending, cause := c.pending, c.err
	c.pending, c.output = nil, nil
	c.mu.Unlock()
	for _, waiting := range pending {
		waiting.deliver(reply{err: &lostError{cause, waiting.end <= end}})
	}
}

// yieldToCallers lets the goroutines that are ready to run add their requests, which then share a
// system call. One yield runs only some dozens of them, and the senders of batches yield too.
func (c *conn) yieldToCallers() {
	for began, before := time.Now(), 0; ; {
		runtime.Gosched()
		c.mu.Lock()
		length := len(c.output)
		c.mu.Unlock()
		if length == before || length >= yieldBytesMax || time.Since(began) >= yieldTimeMax {
			return
		}
		before = length
	}
}

// write returns the number of bytes that the server may have got.
func (c *conn) write() (written int64) {
	var frames []byte
	for {
		select {
		case <-c.wake:
		case <-c.closed:
			return written
		}
		c.yieldToCallers()
		c.mu.Lock()
		frames, c.output = c.output, frames[:0]
		ending := c.ending
		if c.room != nil {
			close(c.room)
			c.room = nil
		}
		c.mu.Unlock()
		if len(frames) == 0 {
			continue
		}
		n, err := c.stream.Write(frames)
		written += int64(n)
		if err != nil {
			// The reader ends the connection, after the replies that have arrived.
			return written
		}
		if ending {
			// After an error, the sender of the last request closes the connection.
			if encrypted, ok := c.stream.(*tls.Conn); ok {
				encrypted.CloseWrite()
			}
			c.socket.(halfCloser).CloseWrite()
			return written
		}
	}
}

// halfCloser is a socket that can close its sending side alone, such as [net.TCPConn].
type halfCloser interface{ CloseWrite() error }

func (c *conn) read() error {
	for {
		number, answer, err := c.readFrame(c.greeting.FrameBytesMax)
		if err != nil {
			return err
		}
		if answer.kind == wire.Goodbye && answer.stream == wire.CleanGoodbye {
			return fmt.Errorf("%w: %w", errCleanEnd, answer.err)
		} else if answer.kind == wire.Goodbye {
			return fmt.Errorf("the server has ended the connection: %w", answer.err)
		}
		c.mu.Lock()
		waiting, found := c.pending[number]
		pushed := waiting.kind == wire.Subscribe && answer.kind == wire.Take
		expected := found && (answer.kind == waiting.kind || pushed)
		last := expected && (waiting.kind != wire.Subscribe || answer.err != nil)
		if last {
			delete(c.pending, number)
		}
		c.mu.Unlock()
		if !expected {
			return ErrProtocol
		}
		if last && waiting.class != classWithdrawal {
			<-c.slots[waiting.class]
		}
		waiting.deliver(answer)
	}
}

func (c *conn) readFrame(bytesMax int) (number uint32, answer reply, err error) {
	start, err := c.input.Peek(wire.HeaderBytes)
	if err != nil {
		return 0, reply{}, err
	}
	header, err := wire.ParseHeader((*[wire.HeaderBytes]byte)(start))
	if err != nil || header.Length > uint32(bytesMax) {
		return 0, reply{}, ErrProtocol
	}
	c.input.Discard(wire.HeaderBytes) // these bytes are in the buffer
	answer.kind, answer.stream = header.Kind&^wire.Reply, header.Stream
	if answer.body, err = c.readBody(int(header.Length)); err != nil {
		return 0, reply{}, err
	}
	if header.Code != 0 || answer.kind == wire.Goodbye {
		answer.body, answer.err = nil, &RefusedError{Code(header.Code), string(answer.body)}
	}
	return header.Request, answer, nil
}

func (c *conn) readBody(length int) ([]byte, error) {
	if length > c.input.Size() {
		body := recycledBodies.get(length)
		if body == nil {
			body = make([]byte, length)
		}
		_, err := io.ReadFull(c.input, body)
		return body, err
	}
	buffered, err := c.input.Peek(length)
	body := cloneBody(buffered)
	c.input.Discard(len(buffered))
	return body, err
}

// send queues a request when there is room for it. After an error, deliver is not called.
func (c *conn) send(ctx context.Context, r *request, deliver func(reply)) error {
	_, err := c.enqueue(ctx, r, deliver)
	c.flush()
	return err
}

// flush has the queued requests written.
func (c *conn) flush() { signal(c.wake) }

// enqueue is like [conn.send], but the request may wait for [conn.flush]. It returns its number.
func (c *conn) enqueue(ctx context.Context, r *request, deliver func(reply)) (uint32, error) {
	if length := len(r.body) + len(r.tail); length > c.greeting.FrameBytesMax {
		return 0, refusal(ErrTooLarge, "the request has %d bytes, and a frame at most %d: split it",
			length, c.greeting.FrameBytesMax)
	}
	if err := c.lockWithRoom(ctx, r.class, r.impatient); err != nil {
		return 0, &lostError{cause: err}
	}
	number := c.queueLocked(r, deliver)
	c.mu.Unlock()
	return number, nil
}

func (c *conn) queueLocked(r *request, deliver func(reply)) uint32 {
	for used := true; used; _, used = c.pending[c.number] {
		c.number++
	}
	length := len(r.body) + len(r.tail)
	c.output = wire.Header{Length: uint32(length), Kind: r.kind, Request: c.number}.Append(c.output)
	c.output = append(append(c.output, r.body...), r.tail...)
	c.queued += int64(wire.HeaderBytes + length)
	c.ending = c.ending || r.last
	c.pending[c.number] = exchange{r.kind, r.class, c.queued, deliver}
	return c.number
}

// forget frees the number of a subscription that has ended without a last frame.
func (c *conn) forget(number uint32) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if waiting, found := c.pending[number]; found {
		delete(c.pending, number)
		<-c.slots[waiting.class]
	}
}

// withdraw ends the wait of a request in the server.
func (c *conn) withdraw(number uint32) {
	c.mu.Lock()
	if _, waits := c.pending[number]; waits && c.err == nil && !c.ending {
		body := wire.Body(nil).U32(number)
		c.queueLocked(&request{kind: wire.Ping, class: classWithdrawal, body: body}, func(reply) {})
	}
	c.mu.Unlock()
	c.flush()
}

// lockWithRoom returns with the lock and a slot of the class, or with an error and neither.
func (c *conn) lockWithRoom(ctx context.Context, class class, impatient bool) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	select {
	case c.slots[class] <- struct{}{}:
	default:
		if impatient && !isClosed(c.closed) {
			return errNoSlot
		}
		c.flush() // the caller's own requests may have the slots
		select {
		case c.slots[class] <- struct{}{}:
		case <-c.closed:
			return c.err
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	for {
		c.mu.Lock()
		if c.err == nil && (len(c.output) < outputBytesMax || class == classPing) {
			return nil
		}
		if c.room == nil {
			c.room = make(chan struct{})
		}
		room := c.room
		c.mu.Unlock()
		c.flush()
		select {
		case <-room:
		case <-c.closed:
			return c.err
		case <-ctx.Done():
			<-c.slots[class]
			return ctx.Err()
		}
	}
}

// roundTrip sends a request, and waits for its reply or for the end of the context.
func (c *conn) roundTrip(ctx context.Context, r *request) ([]byte, error) {
	// decided is set by the reply or by the end of the context, whichever comes first.
	var decided atomic.Bool
	replies, abandoned, ended := make(chan reply, 1), r.abandoned, r.ended
	number, err := c.enqueue(ctx, r, func(answer reply) {
		if ended != nil {
			ended()
		}
		if !decided.Swap(true) {
			replies <- answer
		} else if abandoned != nil && answer.err == nil {
			abandoned(answer.body)
		}
	})
	if err != nil {
		if ended != nil {
			ended()
		}
		return nil, err
	}
	c.flush()
	var answer reply
	select {
	case answer = <-replies:
	case <-ctx.Done():
		if !decided.Swap(true) {
			if r.class.waits() {
				c.withdraw(number)
			}
			return nil, &lostError{ctx.Err(), true}
		}
		answer = <-replies
	}
	return answer.body, answer.err
}

// close ends the connection. The first cause stays.
func (c *conn) close(cause error) {
	c.mu.Lock()
	if c.err == nil {
		c.err = cause
		close(c.closed)
	}
	c.mu.Unlock()
	c.socket.Close()
}

// closeIfIdle ends the connection unless a request waits for its reply.
func (c *conn) closeIfIdle(cause error) {
	c.mu.Lock()
	idle := c.err == nil && len(c.pending) == 0
	if idle {
		c.err = cause
		close(c.closed)
	}
	c.mu.Unlock()
	if idle {
		c.socket.Close()
	}
}

func (c *conn) isBusy() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return len(c.pending) > 0
}

// signal wakes the goroutine that waits for a channel with one slot.
func signal(wake chan<- struct{}) {
	select {
	case wake <- struct{}{}:
	default:
	}
}

func isClosed(channel <-chan struct{}) bool {
	select {
	case <-channel:
		return true
	default:
		return false
	}
}
