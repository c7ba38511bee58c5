package main

/*
#include "internal.h"
*/
import "C"

import "github.com/oarlock/oarlock/monitor"

//export oargo_server_metrics
func oargo_server_metrics(h C.uintptr_t, out **C.char) (status C.oar_status) {
	defer recoverAsStatus(&status)
	s, err := serverOf(h).running()
	if err != nil {
		return fail(err, C.OAR_ERR_ORDER)
	}
	text, err := monitor.Text(s.Server)
	if err == nil {
		*out = C.CString(string(text))
	}
	return fail(err, C.OAR_ERR_INTERNAL)
}
