package natstest

import "syscall"

// UnderWine reports whether Wine runs this test. A test that checks less then names Wine's fault.
func UnderWine() bool {
	return syscall.NewLazyDLL("ntdll.dll").NewProc("wine_get_version").Find() == nil
}
