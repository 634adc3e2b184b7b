// Finds the variables whose memory an expression stands for, through the local variables of one function.

package determinism

import (
	"go/ast"
	"go/token"
	"go/types"
	"slices"
)

// accessPath leads from a value to some memory. Each step is the name of a field, or one of the constants.
type accessPath []string

const (
	// dereference leads to the target of a pointer, or to any element of a map or a slice.
	dereference = "*"
	// arrayElement leads to any element of an array.
	arrayElement = "[]"
)

// isIndirect reports whether a path leads to the same memory from each copy of a value.
func (a accessPath) isIndirect() bool { return slices.Contains(a, dereference) }

func (a accessPath) after(steps ...string) accessPath { return slices.Concat(steps, a) }

// behind returns the rest of a path, if it begins with a prefix that is not empty.
func (a accessPath) behind(prefix accessPath) (accessPath, bool) {
	if len(prefix) == 0 || len(prefix) > len(a) || !slices.Equal(prefix, a[:len(prefix)]) {
		return nil, false
	}
	return a[len(prefix):], true
}

// location is the memory that a path leads to from a variable.
type location struct {
	variable *types.Var
	path     accessPath
}

// locate returns where a path may lead from an expression, at some position in a function.
func (p *program) locate(expression ast.Expr, path accessPath, in *function, pos token.Pos) []location {
	start, ok := p.locationOf(expression, path)
	if !ok {
		return nil
	}
	if !isDeclaredIn(start.variable, in.node) || !start.path.isIndirect() {
		return []location{start}
	}

	var found []location
	for _, one := range slices.Backward(p.bindingsOf(in)) {
		length := len(one.target.path)
		if one.end > pos || one.target.variable != start.variable || length > len(start.path) {
			continue
		}
		rest := start.path[length:]
		if !slices.Equal(one.target.path, start.path[:length]) || !rest.isIndirect() {
			continue
		}
		for _, origin := range p.locate(one.value, rest.after(one.inValue...), in, one.value.Pos()) {
			if !slices.ContainsFunc(found, origin.equals) {
				found = append(found, origin)
			}
		}
		// An assignment that has certainly run hides the earlier ones, as in `m = maps.Clone(m)`.
		if pos < one.block.End() {
			return found
		}
	}
	return append(found, start)
}

func (l location) equals(other location) bool {
	return l.variable == other.variable && slices.Equal(l.path, other.path)
}

// locationOf follows no assignment. It fails for a new value, which the result of a call is taken to be.
func (p *program) locationOf(expression ast.Expr, path accessPath) (location, bool) {
	switch expression := ast.Unparen(expression).(type) {
	case *ast.SelectorExpr:
		if selection := p.info.Selections[expression]; selection != nil {
			fields, _ := pathOfFields(selection)
			return p.locationOf(expression.X, path.after(fields...))
		}
	case *ast.IndexExpr:
		return p.locationOf(expression.X, path.after(p.pathToElement(expression.X)...))
	case *ast.SliceExpr:
		if len(path) > 0 {
			return p.locationOf(expression.X, path[1:].after(p.pathToElement(expression.X)...))
		}
	case *ast.StarExpr:
		return p.locationOf(expression.X, path.after(dereference))
	case *ast.TypeAssertExpr:
		return p.locationOf(expression.X, path)
	case *ast.UnaryExpr:
		if expression.Op == token.AND && len(path) > 0 {
			return p.locationOf(expression.X, path[1:])
		}
	case *ast.CallExpr:
		if p.callsBuiltin(expression, "new") && len(path) > 0 && path[1:].isIndirect() {
			return p.locationOf(expression.Args[0], path[1:])
		}
	case *ast.CompositeLit:
		for _, element := range expression.Elts {
			pair, ok := element.(*ast.KeyValueExpr)
			if !ok {
				continue
			}
			if rest, ok := path.behind(p.pathOfKey(expression, pair.Key)); ok && rest.isIndirect() {
				return p.locationOf(pair.Value, rest)
			}
		}
	}
	variable, ok := p.objectOf(expression).(*types.Var)
	return location{variable, path}, ok
}

func (p *program) pathToElement(collection ast.Expr) accessPath {
	switch t := p.typeOf(collection); {
	case is[*types.Array](t):
		return accessPath{arrayElement}
	case is[*types.Pointer](t):
		return accessPath{dereference, arrayElement}
	}
	return accessPath{dereference}
}

// pathOfFields returns the fields that a selector goes through, also the embedded ones, and the type of the last.
func pathOfFields(selection *types.Selection) (accessPath, types.Type) {
	positions := selection.Index()
	if selection.Kind() != types.FieldVal {
		positions = positions[:len(positions)-1]
	}
	return pathOfPositions(selection.Recv(), positions)
}

// pathOfKey returns the fields that lead to a key of a literal, which may be a promoted field. It is empty
// unless the literal is a struct.
func (p *program) pathOfKey(literal *ast.CompositeLit, key ast.Expr) accessPath {
	field, ok := p.objectOf(key).(*types.Var)
	if !ok || !field.IsField() {
		return nil
	}
	owner := withoutPointer(p.typeOf(literal))
	_, positions, _ := types.LookupFieldOrMethod(owner, false, field.Pkg(), field.Name())
	path, _ := pathOfPositions(owner, positions)
	return path
}

func pathOfPositions(owner types.Type, positions []int) (accessPath, types.Type) {
	var path accessPath
	for _, position := range positions {
		if pointer, ok := owner.Underlying().(*types.Pointer); ok {
			path = append(path, dereference)
			owner = pointer.Elem()
		}
		fields, ok := owner.Underlying().(*types.Struct)
		if !ok {
			break
		}
		path = append(path, fields.Field(position).Name())
		owner = fields.Field(position).Type()
	}
	return path, owner
}

// pathToReceiver turns a path from the receiver of a method into one from the x of x.Method. Go takes the
// address of x, or follows it, as the method needs.
func pathToReceiver(method *types.Selection, path accessPath) accessPath {
	fields, operand := pathOfFields(method)
	hasPointer := is[*types.Pointer](operand)
	needsPointer := is[*types.Pointer](method.Obj().(*types.Func).Signature().Recv().Type())
	switch {
	case needsPointer && !hasPointer:
		path = path[1:]
	case hasPointer && !needsPointer:
		path = path.after(dereference)
	}
	return path.after(fields...)
}

// binding is an assignment in a function. It gives its target what inValue leads to from value.
type binding struct {
	target  location
	value   ast.Expr
	inValue accessPath
	// The binding holds from end on, and certainly so for the rest of block.
	end   token.Pos
	block ast.Node
}

// bindingsOf returns the assignments of a function in the order of its source.
func (p *program) bindingsOf(f *function) []binding {
	if known, ok := p.bindings[f]; ok {
		return known
	}
	var all []binding
	bind := func(target ast.Expr, one binding) {
		if found, ok := p.locationOf(target, nil); ok {
			one.target = found
			all = append(all, one)
		}
	}
	ast.PreorderStack(f.body, nil, func(node ast.Node, parents []ast.Node) bool {
		switch node := node.(type) {
		case *ast.AssignStmt:
			for position, target := range node.Lhs {
				value := node.Rhs[min(position, len(node.Rhs)-1)]
				bind(target, binding{value: value, end: node.End(), block: parents[len(parents)-1]})
			}
		case *ast.ValueSpec:
			for position, value := range node.Values {
				bind(node.Names[position], binding{value: value, end: node.End(), block: f.body})
			}
		case *ast.RangeStmt:
			bind(node.Value, binding{value: node.X, inValue: p.pathToElement(node.X), end: node.X.End(), block: node})
		}
		return true
	})
	p.bindings[f] = all
	return all
}
