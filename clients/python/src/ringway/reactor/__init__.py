"""The socket I/O and the timers of the blocking client.

An asyncio loop marks its thread as asynchronous. Under gevent that is also the thread of the
application, where Django then refuses all queries, and where no second loop can start. The reactor
has no global state, and blocks only in functions that gevent and eventlet make cooperative. It
looks these up at each use, since a program may patch them after it has imported Ringway.
"""
