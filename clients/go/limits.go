package ringway

import "time"

// The limits of the protocol that the client checks or splits its requests by.
const (
	nameBytesMax           = 255
	tokenBytesMax          = 1024
	payloadBytesMax        = 64 << 10 // a longer payload travels as a blob, in chunks of this size
	attributesBytesMax     = 4096
	attributeValueBytesMax = 1024
	delayMSMax             = 3_155_760_000_000 // also of a time to live
	timeMSMax              = 10_000_000_000_000
	retryDelayMax          = (1<<32 - 2) * time.Millisecond
	priorityMax            = 7
	pageEntriesMax         = 1024
	creditMax              = 65_536
	creditBytesMax         = 8 << 20
	sleepsMax              = 2048 // requests with wait_ms on one connection
	greetingBytesMax       = 256 << 10
	resultBytesMax         = 1_000_000
	dedupIDsTime           = 10 * time.Minute // for which a queue without dedup remembers an id
)

// The limits of connections.
const (
	defaultPort             = "7311"
	defaultConnectTimeout   = 5 * time.Second
	defaultReconnectTimeout = 30 * time.Second

	// The pause between two attempts doubles. The longest one leaves a pool several attempts in
	// the 5 s for which its leases outlive a restart.
	pauseMin = 20 * time.Millisecond
	pauseMax = 500 * time.Millisecond
	// The least time between two attempts of the whole client.
	connectPause = 100 * time.Millisecond

	// The pause after a failure that will not pass soon, such as a refused token.
	failurePause = 10 * time.Second

	// How long the peer's kernel may leave data on a shortcut unacknowledged. Unlike the reply to a
	// ping, that acknowledgement does not wait for a slow disk.
	shortcutSilence = 10 * time.Second
	// How long the connection to a shard may take. The pause after a failure doubles.
	shardTimeout = 2 * time.Second
	linkPauseMin = time.Second
	linkPauseMax = 30 * time.Second
	// How long a subscription waits for an address from a greeting, before it also tries the first.
	shortcutHeadStart = 100 * time.Millisecond
	// One address may stand for all hosts of a cluster. These are the pauses between attempts to
	// get past a silent host there, and the greetings in search of a certain one.
	rivalPauseMin     = 250 * time.Millisecond
	rivalPauseMax     = 2 * time.Second
	balancedGreetsMax = 8
	// How long silent hosts are awaited if the answers so far do not decide on a cluster.
	voteTimeout = 2 * time.Second
	// The pause before the client asks for the hosts of its cluster again doubles.
	hostsPauseMin = time.Second
	hostsPauseMax = 10 * time.Minute
	hostsMax      = 9

	// Silence is counted in ticks, so that a suspension of this process does not count.
	tick             = 125 * time.Millisecond
	clusterPingTicks = 4
	clusterLateTicks = clusterPingTicks + 2
	// How long a silent host may take to greet while another one does.
	ownHostTimeout = 500 * time.Millisecond
	probeTimeout   = 3 * time.Second

	// Senders wait while this many bytes of a connection are not written yet.
	outputBytesMax = 2 << 20
	inputBytes     = 128 << 10
	closeTimeout   = 2 * time.Second
	// Further connections to one address, for requests that wait in the server.
	sparesMax = 15
	// The client remembers as many queues as the Rust client does, in about 26 MB.
	queueHandlesMax = 65_536
	// How many declared queues are passed over in search of another handle to forget.
	sparedHandlesMax = 16
	restoresInFlight = 32
	// The time that other clients get after a restart. It has two of their longest pauses.
	restoreGrace = 2 * pauseMax
)

// The limits of puts, takes and calls.
const (
	// A gathered batch stays far below a frame, and within the limit for messages with delays.
	gatherMessagesMax = 4096
	gatherBytesMax    = 128 << 10
	// Several batches in flight keep the disk and the network busy.
	gatherSendersMax = 4
	// Each subscription has one of the connection's slots for prompt requests.
	sharedPoolsMax = 64
	// While other goroutines keep adding requests, a write yields to them within these limits.
	yieldBytesMax = 128 << 10
	yieldTimeMax  = 2 * time.Millisecond
	// Puts in flight to one queue with [FullHold]. Further ones would only wait behind them.
	heldPutsMax = 32
	// How long the connection of such a queue stays open without a put.
	heldIdleTicks = int(10 * time.Second / tick)
	// How long the server sends replies after the client has closed its sending side.
	lastRepliesTime = time.Second
	// How long a producer relies on the number of parts and the deduplication window of its queue.
	descriptionAgeMax = 2 * time.Second

	// A take cannot be withdrawn, so a cancelled one stays in the server for up to this time.
	takeWaitMax = 2 * time.Second
	takePoll    = 50 * time.Millisecond
	// The 384 waiting takes of a connection may promise 8 MiB together.
	waitingTakeBytes = 16 << 10

	chunksInFlight = 16
	uploadsMax     = 3
	// Long payloads that one delivery loads. The messages behind them return to the queue.
	loadedBytesMax = 64 << 20
	// One request of a wait for a job, a workflow or a move. A cancelled one stays that long.
	sleepMax = 10 * time.Second

	// The client looks for settled jobs among its held ones after at least so many new ones.
	settledJobsMax = 1024

	replyQueueIdle = 5 * time.Minute
	replyCredit    = 1024
	// The bytes of a result, and of the progress that waits for its caller.
	answerBytesMax = 64 << 20
	// The time to live of a call without a deadline. The server looks for abandoned calls only
	// among jobs that can expire.
	callTTL = 365 * 24 * time.Hour
)

// The limits of [Queue.Work].
const (
	concurrencyMax      = creditMax - heldMax
	defaultDrainTimeout = 30 * time.Second
	// How long outcomes are still offered to the server after a drain has timed out.
	settleTimeout = 5 * time.Second

	// How long a handler may take to return after the time limit of its job.
	timeoutGrace = time.Second
	// So many handlers that continue after that leave their places to other jobs.
	abandonedMax = 256

	// A delivery reports this lease if its jobs continue their sessions in this pool.
	continuingLease = 43_199 * time.Second
	// This lease time tells the server that a subscription is that of a pool whose jobs share a
	// process, and which shows that it is alive.
	poolLease      = 43_199_997 * time.Millisecond
	poolRenewEvery = time.Hour
	// How often a pool shows that, and after how long a pause the server may have given it up.
	showLifeEvery = time.Second
	frozenAfter   = 4 * time.Second
	// The lease of a job whose subscription has ended, and how often it is renewed.
	detachedLease      = 10 * time.Second
	detachedRenewEvery = 2 * time.Second
	// How long a job waits for a worker or for its key before it returns to the queue.
	jobWaitMax = 500 * time.Millisecond

	reportEvery       = time.Second
	reportWorkersMax  = 1024
	reportPartWorkers = 256
	// Failures and delays are logged at most this often.
	complainEvery = 30 * time.Second

	// Outcomes that the server refuses for now, and that leave their credit to other jobs.
	heldMax      = 1024
	heldBytesMax = 64 << 20
	// Outcomes whose lease has ended, and that wait for the next delivery of their job.
	keptMax      = 8192
	keptBytesMax = 64 << 20
	keptAgeMax   = time.Hour

	errorBytesMax = 16 << 10
)
