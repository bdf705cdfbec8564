"""Infers the name and the Python type of each column that a SQL statement returns.

SQLite reports neither the type of an expression nor whether a result can be NULL, so this module
reads the select list itself. It knows the forms that the store uses, and any other form is `Any`.
"""

import re
import sqlite3
from collections.abc import Mapping
from dataclasses import dataclass, replace
from typing import Final

_PYTHON_TYPES: Final = {"INTEGER": "int", "TEXT": "str", "BLOB": "bytes"}
_NESTING: Final = re.compile(r"'[^']*'|[()]|\bCASE\b|\bEND\b")
_END_OF_LIST: Final = re.compile(r"\b(FROM|WHERE|UNION|ORDER BY)\b|$")
_TABLE: Final = re.compile(r"\b(?:FROM|JOIN|UPDATE|INTO) (\w+)(?: AS (\w+))?")
_OUTER_JOIN: Final = re.compile(r"\bLEFT JOIN (?:(\w+)|\(_*\))(?: AS (\w+))?")
_COMMON_TABLE: Final = re.compile(r"(\w+) ?\((_+)\) AS (?:MATERIALIZED )?\((_+)\)")
_COLUMN: Final = re.compile(r"(?:(\w+)\.)?([a-z]\w*)")
_CALL: Final = re.compile(r"(\w+)\((_*)\)(?: FILTER \(_*\))?")
_AGGREGATE: Final = re.compile(r"\b(count|min|max|sum|group_concat)\(")


@dataclass(frozen=True)
class Type:
    """The Python type of a value."""

    name: str
    is_nullable: bool = False

    def __str__(self) -> str:
        if self.is_nullable and self.name not in ("Any", "None"):
            return f"{self.name} | None"
        return self.name

    def union(self, other: Type) -> Type:
        """Return the type of a value that has either type."""
        names = {self.name, other.name} - {"None"}
        if len(names) > 1:
            return ANY
        return Type(names.pop() if names else "None", self.is_nullable or other.is_nullable)


ANY: Final = Type("Any", is_nullable=True)
NULL: Final = Type("None", is_nullable=True)
type Tables = Mapping[str, Mapping[str, Type]]


@dataclass(frozen=True)
class Column:
    """A result column. An expression has no name unless it has an alias."""

    name: str | None
    type: Type


def read_tables(connection: sqlite3.Connection) -> Tables:
    """Return the type of each column of each table."""
    tables: dict[str, dict[str, Type]] = {}
    for table, column, declared, is_required in connection.execute(
        'SELECT t.name, c.name, c.type, c."notnull" OR c.pk'
        " FROM sqlite_schema AS t, pragma_table_xinfo(t.name) AS c WHERE t.type = 'table'"
    ):
        python_type = _PYTHON_TYPES.get(declared, "Any")
        tables.setdefault(table, {})[column] = Type(python_type, is_nullable=not is_required)
    return tables


def result_columns(sql: str, tables: Tables, params: Mapping[str, Type]) -> list[Column]:
    """Return the columns of a statement, which are none if it only writes."""
    return _Query(_one_line(sql), tables, params).columns()


def _always_has_a_row(sql: str) -> bool:
    """Return whether a query aggregates all of its rows into one."""
    select_list, *_ = _split(sql.removeprefix("SELECT "), " FROM ")
    if "SELECT " in select_list or " GROUP BY " in _outline(sql):
        return False
    return bool(_AGGREGATE.search(select_list))


def _one_line(sql: str) -> str:
    return " ".join(sql.removesuffix(";").split())


def _outline(sql: str) -> str:
    """Blank out the inside of strings, parentheses and CASE, and keep every position the same."""
    outline = list(sql)
    starts: list[int] = []
    for token in _NESTING.finditer(sql):
        if token[0] in ("(", "CASE"):
            starts.append(token.end())
        elif token[0] in (")", "END"):
            start = starts.pop()
            outline[start : token.start()] = "_" * (token.start() - start)
        else:
            outline[token.start() + 1 : token.end() - 1] = "_" * (len(token[0]) - 2)
    return "".join(outline)


def _split(sql: str, separator: str) -> list[str]:
    """Split at each match of a pattern that is not nested."""
    parts = []
    start = 0
    for match in re.finditer(separator, _outline(sql)):
        parts.append(sql[start : match.start()].strip())
        start = match.end()
    return [*parts, sql[start:].strip()]


def _with_common_table(
    tables: Tables, params: Mapping[str, Type], name: str, columns: list[str], body: str
) -> Tables:
    """Add the table that a WITH clause defines. A recursive one starts from its first SELECT."""
    first, *_ = _split(body, r"\bUNION\b")
    for query in (first, body):
        types = [column.type for column in _Query(query, tables, params).columns()]
        tables = {**tables, name: dict(zip(columns, types, strict=True))}
    return tables


class _Query:
    """A statement or a subquery, with the tables that its expressions can name."""

    def __init__(
        self, sql: str, tables: Tables, params: Mapping[str, Type], outer: _Query | None = None
    ) -> None:
        self._sql = sql
        self._outline = _outline(sql)
        self._params = params
        self._outer = outer
        for match in _COMMON_TABLE.finditer(self._outline):
            names, body = sql[slice(*match.span(2))], sql[slice(*match.span(3))]
            tables = _with_common_table(tables, params, match[1], _split(names, ","), body.strip())
        self._tables = tables
        self._sources = {
            alias or table: tables.get(table, {}) for table, alias in _TABLE.findall(self._outline)
        }
        for match in re.finditer(r"\b(?:FROM|JOIN) \((_+)\) AS (\w+)", self._outline):
            columns = _Query(sql[slice(*match.span(1))], tables, params, outer).columns()
            self._sources[match[2]] = {each.name: each.type for each in columns if each.name}
        self._optional = {alias or table for table, alias in _OUTER_JOIN.findall(self._outline)}

    def columns(self) -> list[Column]:
        first, *others = _split(self._sql, r"\bUNION(?: ALL)?\b")
        if others:
            return self._union([first, *others])
        _, keyword, returned = self._outline.partition(" RETURNING ")
        if keyword:
            start = len(self._sql) - len(returned)
        elif re.search(r"\b(INSERT|REPLACE|UPDATE|DELETE)\b", self._outline):
            return []
        else:
            start = self._outline.index("SELECT ") + len("SELECT ")
        end = _END_OF_LIST.search(self._outline, start)
        assert end is not None
        select_list = self._sql[start : end.start()].removeprefix("DISTINCT ")
        return [self._column(item) for item in _split(select_list, ",")]

    def _union(self, parts: list[str]) -> list[Column]:
        columns, *others = (
            _Query(part, self._tables, self._params, self._outer).columns() for part in parts
        )
        for other in others:
            columns = [
                Column(left.name, left.type.union(right.type))
                for left, right in zip(columns, other, strict=True)
            ]
        return columns

    def _column(self, item: str) -> Column:
        expression, *alias = _split(item, " AS ")
        if alias:
            return Column(alias[0], self._type(expression))
        plain = _COLUMN.fullmatch(expression)
        return Column(plain[2] if plain else None, self._type(expression))

    def _type(self, expression: str) -> Type:
        outline = _outline(expression)
        if expression == "NULL":
            return NULL
        if re.fullmatch(r"-?\d+", expression):
            return Type("int")
        if re.fullmatch(r"'_*'", outline):
            return Type("str")
        if re.fullmatch(r":\w+", expression):
            return self._params[expression[1:]]
        if column := _COLUMN.fullmatch(expression):
            return self._column_type(column[1], column[2])
        if re.fullmatch(r"\(_+\)", outline):
            return self._nested_type(expression[1:-1].strip())
        if re.fullmatch(r"CASE_+END", outline):
            return self._case_type(expression.removeprefix("CASE").removesuffix("END"))
        if call := _CALL.fullmatch(outline):
            return self._call_type(call[1], expression[slice(*call.span(2))])
        if re.search(r"\b(AND|OR|IS|IN|EXISTS)\b| (=|<>|<=?|>=?) ", outline):
            # A condition is an int in SQLite, and a bool in PostgreSQL.
            return Type("int", is_nullable=True)
        operands = _split(expression, r" (?:[-+*/%&]|<<|>>) ")
        if len(operands) > 1:
            return Type("int", any(self._type(operand).is_nullable for operand in operands))
        return ANY

    def _column_type(self, qualifier: str | None, name: str) -> Type:
        for alias, columns in self._sources.items():
            if qualifier in (None, alias) and name in columns:
                can_be_null = columns[name].is_nullable or alias in self._optional
                is_nullable = can_be_null and not self._is_filtered(alias, name)
                return replace(columns[name], is_nullable=is_nullable)
        if self._outer is None:
            return ANY
        return self._outer._column_type(qualifier, name)  # noqa: SLF001

    def _is_filtered(self, alias: str, name: str) -> bool:
        """Return whether the WHERE clause rejects the rows in which a column is NULL."""
        _, _, condition = self._outline.partition(" WHERE ")
        if " OR " in condition or self._outline.startswith(("UPDATE", "INSERT")):
            return False
        test = rf"(^|AND )({alias}\.)?{name} (IS NOT NULL|IN|=|<>|<=?|>=?)( |$)"
        return bool(re.search(test, condition))

    def _nested_type(self, sql: str) -> Type:
        if not sql.startswith("SELECT "):
            return self._type(sql)
        (column,) = _Query(sql, self._tables, self._params, self).columns()
        return column.type if _always_has_a_row(sql) else column.type.union(NULL)

    def _case_type(self, body: str) -> Type:
        branches, *otherwise = _split(body, r"\bELSE\b")
        result = self._type(otherwise[0]) if otherwise else NULL
        for branch in _split(branches, r"\bWHEN\b")[1:]:
            _, value = _split(branch, r"\bTHEN\b")
            result = result.union(self._type(value))
        return result

    def _call_type(self, function: str, arguments: str) -> Type:
        if function == "count":
            return Type("int")
        if function == "group_concat":
            return Type("str", is_nullable=True)
        if function == "CAST":
            value, target = _split(arguments, " AS ")
            name = "int" if target.upper() == "BIGINT" else _PYTHON_TYPES[target.upper()]
            return Type(name, self._type(value).is_nullable)
        types = [self._type(argument) for argument in _split(arguments, ",")]
        if function in ("min", "max", "sum", "nullif"):
            return types[0].union(NULL)
        if function == "length":
            return Type("int", types[0].is_nullable)
        if function == "substr":
            return types[0]
        if function in ("coalesce", "greatest", "least"):
            name = next((each.name for each in types if each.name not in ("Any", "None")), "Any")
            combine = all if function == "coalesce" else any
            return Type(name, combine(each.is_nullable for each in types))
        return ANY
