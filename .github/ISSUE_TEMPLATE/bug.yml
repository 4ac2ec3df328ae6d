name: Bug report
description: Kvorum does something wrong. For a security problem, read SECURITY.md instead.
body:
  - type: textarea
    id: what
    attributes:
      label: What happened, and what did you expect?
      description: Include the commands or code that show it. If you know what etcd does in the same case, say that too.
    validations:
      required: true
  - type: input
    id: version
    attributes:
      label: Version
      description: The output of `kvorum --version`, or the version of `kvorum-client`.
    validations:
      required: true
  - type: textarea
    id: bundle
    attributes:
      label: Support bundle
      description: >-
        If a cluster is involved, run `kvorumctl support-bundle bundle.json` and attach the file.
        It has the members' addresses and settings, so read it before you publish it.
  - type: textarea
    id: logs
    attributes:
      label: Log lines
      description: The members' warnings and errors from around that time.
      render: text
