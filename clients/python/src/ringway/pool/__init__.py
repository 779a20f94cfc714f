"""The pool of ``work()``, which runs jobs within the program's process. Not for programs.

Its rules run in the loop of the client's engine, so threads and asyncio share them, and they need
no lock. "Pools" in docs/protocol-reference.md lists them.

==============  ==========================================================================
``settings``    the checked arguments of ``work()``, and the limits of a pool
``rules``       subscribes, begins jobs, sets the credit, and drains
``runs``        a job from its delivery until the server has its outcome
``runner``      calls the handler, in a thread or in an event loop
``loops``       the event loops that a pool starts itself
``executor``    the threads of these loops
``outcomes``    results and exceptions as requests
``settler``     sends outcomes, and keeps those whose lease has ended
``watchdog``    warns of a blocked event loop
``watches``     follows cancellations, and renews the leases of a lost subscription
``places``      the places for jobs, and their report for ``ringway work ls``
``channel``     the requests, timers and coroutines of a pool
``signals``     SIGTERM and SIGINT
==============  ==========================================================================
"""
