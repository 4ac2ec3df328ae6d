# For kubeadm: put this file into a folder of its own, and name that folder in `kubeadm init --patches FOLDER`, also for `join` and
# `upgrade`. kubeadm then writes its static pod as usual, but with this image and this program.
- {op: replace, path: /spec/containers/0/image, value: "kvorum:VERSION-root"}
- {op: replace, path: /spec/containers/0/command/0, value: kvorum}
- {op: add, path: /spec/containers/0/command/-, value: --auto-repair}
# A member answers /livez while it reads or receives a large database. With /readyz it would be killed after four minutes.
- {op: replace, path: /spec/containers/0/startupProbe/httpGet/path, value: /livez}
