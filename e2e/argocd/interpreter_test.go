// Package argocd tests examples/argocd-health.yaml in the interpreter that Argo CD uses.
package argocd

import (
	"fmt"

	lua "github.com/yuin/gopher-lua"
)

type object = map[string]any

// evaluate runs a health check with the libraries that Argo CD's util/lua opens without useOpenLibs: package, base and
// table, and an os module that has only time and date.
func evaluate(script string, resource object) (status, message string, err error) {
	vm := lua.NewState(lua.Options{SkipOpenLibs: true})
	defer vm.Close()
	for _, open := range []lua.LGFunction{lua.OpenPackage, lua.OpenBase, lua.OpenTable, lua.OpenOs} {
		vm.Push(vm.NewFunction(open))
		vm.Call(0, 0)
	}
	if err := vm.DoString("package.loaded.os = {time = os.time, date = os.date}; os = nil"); err != nil {
		return "", "", err
	}
	vm.SetGlobal("obj", toLua(vm, resource))
	if err := vm.DoString(script); err != nil {
		return "", "", err
	}
	result := vm.ToTable(-1)
	if result == nil {
		return "", "", fmt.Errorf("the script returned %v instead of a table", vm.Get(-1))
	}
	return lua.LVAsString(result.RawGetString("status")), lua.LVAsString(result.RawGetString("message")), nil
}

func toLua(vm *lua.LState, value any) lua.LValue {
	table := vm.NewTable()
	switch value := value.(type) {
	case string:
		return lua.LString(value)
	case int:
		return lua.LNumber(value)
	case []object:
		for _, item := range value {
			table.Append(toLua(vm, item))
		}
	case object:
		for key, item := range value {
			table.RawSetString(key, toLua(vm, item))
		}
	default:
		panic(fmt.Sprintf("cannot convert a %T", value))
	}
	return table
}
