//! Members with little memory, few descriptors or tight disks, as in containers.
