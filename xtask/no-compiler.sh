#!/bin/sh
# Stands in for the C compiler and the archiver of another platform while `cargo xtask platforms` checks types: it compiles
# nothing. Only for Windows do build scripts expect a file, the library.
for argument; do
    case $argument in
    -out:*) : >"${argument#-out:}" ;;
    *.a) : >"$argument" ;;
    esac
done
