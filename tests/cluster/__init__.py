"""Jobs on real SSH and Slurm daemons of this machine: `make test-cluster` and `make test-slurm`.

What has to be proved, and the tests that do it:

| what | test |
|---|---|
| submitter killed, connections dropped: the job goes on | test_jobs: needs_its_submitter; test_links: a_day |
| a link cut for 10 s: nothing is lost, not a bit | test_links: a_day |
| a link cut for good: tolerated or the end; nothing stays behind it; `retry` | test_links: for_good |
| status, logs, collect, stop over a cut link, and after it | test_links: what_one_sees |
| an sshd that ended, a host down before and during | test_jobs: needs_its_submitter; test_bad_hosts: down |
| a host that hangs | test_hosts: hangs |
| on every launcher the same states, exit codes, files: the end of a job, `stop`, lost processes and nodes, `resume`, a second submit, an answer that does not come | test_launchers |
| the server killed and resumed, with the bits of an unbroken run | test_launchers: is_resumed |
| a host rebooted: LOST, resumed | test_hosts_fail: rebooted |
| a disk full or read-only, on a worker's and on the server's host | test_hosts_fail: disks |
| a grandchild in a session of its own | test_jobs: left_behind |
| whatever happens, `stop` finds all | test_sequences |
| a pid used again, another boot's | integration/agent/test_agent_stop: reused_pid |
| hostile names, paths, overrides, environment, setup commands | test_strings; test_hosts: arguments |
| a training_perf, or a host, that lies | test_strings |
| an unknown and a changed host key | test_hosts: host_key |
| logins that need the system's ssh: a master connection, certificates, two keys | test_openssh |
| several submits at once | test_simultaneous_submits; integration/control_plane/test_submit: two_concurrent |
| libraries on PYTHONPATH; hosts with an older Python | test_import_path; test_old_hosts |
| refused login, blocked ports, another torch, a bad disk, a quota, a file in the way, a wrong clock | test_bad_hosts |
| a server that is an ssh alias; the network check | test_server_address |
| setup commands that choose the python, a slow login, no SFTP | test_environments; login shells: test_shells |
| the same bits as a simulation | test_jobs: no_bit; test_links: a_day |
| on Slurm: the queue, the time limit, `scancel`, orphans under both ways to track processes, `clean` on nodes | test_slurm |
| on Slurm: faults that come together or at a bad moment; random sequences of them | test_slurm_faults; test_slurm_sequences |
| the agent by itself: rotation, duration, retry, first error, Python 3.8 | integration/agent/test_supervisor, test_old_python |
"""
