// The module's exports in the canonical ABI. Each struct has the layout of a WIT type.

package instar

import (
	"cmp"
	"fmt"
	"os"
	"path"
	"runtime"
	"strings"
	"structs"
	"time"
	"unsafe"
)

// response is what every export returns: the fields of a WIT record or result, of 4 bytes each.
var response [5]uint32

// respond returns a successful result with up to two lists.
func respond(first, second list) unsafe.Pointer {
	response = [5]uint32{0, first.address, first.length, second.address, second.length}
	return unsafe.Pointer(&response)
}

func reject(err error) unsafe.Pointer {
	rejection := AsRejection(err)
	message := exportText(rejection.Message)
	response = [5]uint32{1, uint32(rejection.Code), message.address, message.length}
	return unsafe.Pointer(&response)
}

func contextAt(index, timeMs, revision uint64) *Context {
	return NewContext(server{}, Moment{index, time.Duration(timeMs) * time.Millisecond, revision})
}

//go:wasmexport describe
func exportDescribe() unsafe.Pointer {
	if registered == nil {
		fail("no module is registered: call instar.Register in an init function, not in main")
	}
	var serves uint32
	hooks := [...]bool{
		len(registered.Procedures) > 0, registered.Admit != nil, registered.React != nil,
	}
	for bit, served := range hooks {
		if served {
			serves |= 1 << bit
		}
	}
	name, version := exportText(registered.Name), exportText(registered.Version)
	response = [5]uint32{name.address, name.length, version.address, version.length, serves}
	return unsafe.Pointer(&response)
}

//go:wasmexport init
func exportInit(config, configLength uint32) unsafe.Pointer {
	defer reportPanic()
	if err := registered.RunInit(NewEnv(server{}), at(config, configLength).bytes()); err != nil {
		message := exportText(AsRejection(err).Message)
		response = [5]uint32{1, message.address, message.length}
		return unsafe.Pointer(&response)
	}
	prepareRuntime(cmp.Or(registered.Memory, DefaultMemory))
	return respond(list{}, list{})
}

func at(address, length uint32) list {
	return list{address: address, length: length}
}

//go:wasmexport call
func exportCall(
	name, nameLength, argument, argumentLength uint32, index, timeMs, revision uint64,
) unsafe.Pointer {
	defer reportPanic()
	body, err := registered.RunProcedure(
		contextAt(index, timeMs, revision),
		at(name, nameLength).text(),
		at(argument, argumentLength).bytes(),
	)
	if err != nil {
		return reject(err)
	}
	return respond(export(body), list{})
}

//go:wasmexport query
func exportQuery(
	name, nameLength, argument, argumentLength, cursor, cursorLength uint32,
	index, timeMs, revision uint64,
) unsafe.Pointer {
	defer reportPanic()
	page, err := registered.RunQuery(
		contextAt(index, timeMs, revision),
		at(name, nameLength).text(),
		at(argument, argumentLength).bytes(),
		at(cursor, cursorLength).text(),
	)
	if err != nil {
		return reject(err)
	}
	return respond(export(page.Body), exportText(page.Next))
}

// wireOperation is the variant operation, with the fields of its case put.
type wireOperation struct {
	_        structs.HostLayout
	isDelete bool
	put      struct {
		_          structs.HostLayout
		key, value list
		lease      LeaseID
	}
}

type wireDelete struct {
	_       structs.HostLayout
	key     list
	isRange bool
	end     list
}

func (w *wireOperation) lift() Operation {
	key := w.put.key.text()
	if !w.isDelete {
		return Operation{Kind: Put, Key: key, Value: w.put.value.bytes(), Lease: w.put.lease}
	}
	if deletion := (*wireDelete)(unsafe.Pointer(&w.put)); deletion.isRange {
		return Operation{Kind: DeleteRange, Key: key, End: deletion.end.text()}
	}
	return Operation{Kind: Delete, Key: key}
}

//go:wasmexport admit
func exportAdmit(operations, count uint32, index, timeMs, revision uint64) unsafe.Pointer {
	defer reportPanic()
	lifted := liftAll(at(operations, count), (*wireOperation).lift)
	warnings, err := registered.Admit(contextAt(index, timeMs, revision), lifted)
	if err != nil {
		return reject(err)
	}
	texts := make([]list, len(warnings))
	for i, warning := range warnings {
		texts[i] = exportText(validText(warning))
	}
	return respond(export(texts), list{})
}

type wireEvent struct {
	_                 structs.HostLayout
	key               list
	current, previous optionalKeyValue
}

func (w *wireEvent) lift() Event {
	return Event{w.key.text(), w.current.lift(), w.previous.lift()}
}

//go:wasmexport react
func exportReact(events, count uint32, index, timeMs, revision uint64) {
	defer reportPanic()
	lifted := liftAll(at(events, count), (*wireEvent).lift)
	if err := registered.React(contextAt(index, timeMs, revision), lifted); err != nil {
		fail("React failed: " + err.Error())
	}
}

//go:wasmexport on-timer
func exportOnTimer(
	name, nameLength, payload, payloadLength uint32, index, timeMs, revision uint64,
) unsafe.Pointer {
	defer reportPanic()
	err := registered.RunTimer(
		contextAt(index, timeMs, revision),
		at(name, nameLength).text(),
		at(payload, payloadLength).bytes(),
	)
	if err != nil {
		return reject(err)
	}
	return respond(list{}, list{})
}

// reportPanic logs a panic with its place in one line. The runtime's own report has many lines,
// of which the log would drop some.
func reportPanic() {
	if value := recover(); value != nil {
		fail(fmt.Sprintf("panic: %v%s", value, panicPlace()))
	}
}

// panicPlace describes the innermost frames of a panic, without those of the runtime and the SDK.
func panicPlace() string {
	var counters [32]uintptr
	frames := runtime.CallersFrames(counters[:runtime.Callers(0, counters[:])])
	var places []string
	for more := true; more && len(places) < 4; {
		var frame runtime.Frame
		frame, more = frames.Next()
		// The wrapper of an export has no package.
		pkg, _, inPackage := strings.Cut(frame.Function, ".")
		if inPackage && pkg != "runtime" && pkg != "instar" {
			file := path.Base(frame.File)
			places = append(places, fmt.Sprintf("%s (%s:%d)", frame.Function, file, frame.Line))
		}
	}
	if len(places) == 0 {
		return ""
	}
	return ", in " + strings.Join(places, ", called by ")
}

// fail logs the reason and ends the call as a module failure.
func fail(reason string) {
	server{}.Log(LevelError, reason)
	os.Exit(2)
}
