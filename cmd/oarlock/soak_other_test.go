//go:build !unix

package main

import "os"

const canSuspend = false

var stopSignal, resumeSignal = os.Kill, os.Kill
