"""The processes of Python workers, which ``ringway work --python`` starts. Not for programs.

==============  ==========================================================================
``__main__``    the two modes: a template that forks workers, or one fresh worker
``program``     imports the user's function, and keeps track of the program's own files
``template``    forks workers and reports their ends
``hazards``     finds state of the import that a fork would break
``heritage``    repairs state of the import that a fork would duplicate
``jobs``        reads jobs, calls the function, and answers
``answers``     results and errors as JSON
``databases``   renews Django's database connections around each job, and before a fork
``loop``        the event loop of a worker
``signals``     lets a job finish when all processes of a pool get a signal
``streams``     the log and other buffered files
``ending``      exit handlers, and a limit for the end of a process
==============  ==========================================================================
"""
